package main

import (
	"bufio"
	"fmt"
	"net"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
)

// An exchange is a request and a function that reads and checks its whole response.
type exchange struct {
	request string
	receive func(*bufio.Reader) error
}

// expect reads len(want) bytes, and returns an error if they differ from want.
func expect(in *bufio.Reader, want string) error {
	for want != "" {
		got, err := in.Peek(min(len(want), max(1, in.Buffered())))
		if err != nil {
			return err
		}
		if string(got) != want[:len(got)] {
			return fmt.Errorf("received %.100q, want %.100q", got, want)
		}
		want = want[len(got):]
		_, _ = in.Discard(len(got)) // they are buffered
	}
	return nil
}

// A rawClient is a connection for exchanges.
type rawClient struct {
	net.Conn
	in *bufio.Reader
}

// dialRaw connects to addr. The client reads through in, which may be left over from another client.
func dialRaw(addr string, in *bufio.Reader) (rawClient, error) {
	c, err := net.Dial("tcp", addr)
	if err != nil {
		return rawClient{}, err
	}
	in.Reset(c)
	return rawClient{c, in}, c.SetDeadline(time.Now().Add(harness.WaitTimeout))
}

func (c rawClient) do(e exchange) error {
	if _, err := c.Write([]byte(e.request)); err != nil {
		return err
	}
	return e.receive(c.in)
}

// once performs e on a connection of its own.
func (e exchange) once(addr string) error { return e.onceWith(addr, bufio.NewReader(nil)) }

func (e exchange) onceWith(addr string, in *bufio.Reader) error {
	c, err := dialRaw(addr, in)
	if err != nil {
		return err
	}
	defer c.Close()
	return c.do(e)
}

// open returns a load in which each of k's connections repeats e.
func (e exchange) open(t harness.T, k benchmark.Key, addr string) measurement {
	t.Helper()
	clients := make([]rawClient, k.Connections)
	for i := range clients {
		var err error
		if clients[i], err = dialRaw(addr, bufio.NewReaderSize(nil, 256<<10)); err != nil {
			t.Fatal(err)
		}
	}

	load := benchmark.Clients(len(clients), func(i int) func() error {
		return func() error { return clients[i].do(e) }
	})
	return measurement{k, load, func() {
		for _, c := range clients {
			_ = c.Close()
		}
	}}
}

// openEachTime is like open, but the clients use a new connection for every exchange.
func (e exchange) openEachTime(_ harness.T, k benchmark.Key, addr string) measurement {
	return measurement{k, benchmark.Clients(k.Connections, func(int) func() error {
		in := bufio.NewReader(nil)
		return func() error { return e.onceWith(addr, in) }
	}), func() {}}
}
