package client_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// This file contains the scenarios with dead connections and hung servers. TestScenarios runs them.

// Simulate a NAT losing its table: existing connections stop responding, but new ones work.
func deadIdleConnectionsAreClosed(f *fixture) {
	var known sync.Map // client addresses seen before the NAT reset
	var opened, deadAttempts atomic.Int32
	var natReset atomic.Bool
	url := f.proxy(func(r *http.Request, _ string) action {
		if !natReset.Load() {
			if _, seen := known.LoadOrStore(r.RemoteAddr, true); !seen {
				opened.Add(1)
			}
		} else if _, seen := known.Load(r.RemoteAddr); seen {
			deadAttempts.Add(1)
			return hang
		}
		return forward
	})

	c := f.connect(url)
	created := c.start("wait-together @a")
	harness.Until(f.t, "the client to open four connections", func() bool { return opened.Load() >= 4 })
	f.do(f.put("@a", "1"))
	created("ok")

	natReset.Store(true)
	c.want("add @a 1", "2")
	c.want("get @a", "2")
	if n := deadAttempts.Load(); n != 1 {
		f.t.Errorf("after its pooled connections died, the client tried %d of them, want 1", n)
	}
}

// A write that never gets past the TLS handshake must be reported as not executed, and must not
// leak connections.
func hungHandshakeTimesOut(f *fixture) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		f.t.Fatal(err)
	}
	defer ln.Close()

	var accepted, closed atomic.Int32
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			accepted.Add(1)
			go func() {
				defer conn.Close()
				_, _ = io.Copy(io.Discard, conn)
				closed.Add(1)
			}()
		}
	}()

	hung := "https://" + ln.Addr().String()
	f.connectWith(client.Config{URLs: []string{hung}, Timeout: time.Second}).wantSoon("put @a 1", "unavailable")
	f.connect(hung, f.url).want("put @a 1", "ok")
	harness.Until(f.t, "the client to close all hung connections", func() bool {
		return accepted.Load() > 0 && closed.Load() == accepted.Load()
	})
}

// blackholeAddress returns an address that drops SYN packets because its accept queue is full.
func blackholeAddress(t *testing.T) string {
	t.Helper()
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })

	// Shrink the backlog to a single connection, then fill it.
	socket, err := ln.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	_ = socket.Control(func(fd uintptr) { err = syscall.Listen(int(fd), 0) })
	if err != nil {
		t.Fatal(err)
	}
	first, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { first.Close() })
	return ln.Addr().String()
}

// Neither a dead IP address nor a hung DNS lookup may stall the Python client. See
// TestDialSkipsDeadAddresses for Go.
func dialSkipsDeadAddresses(f *fixture) {
	port := func(address string) string { return address[strings.LastIndexByte(address, ':')+1:] }
	c := f.connect("localhost:1")
	c.want("resolve localhost "+port(blackholeAddress(f.t))+" "+port(f.url), "ok")
	c.wantSoon("get @a", "absent")

	c = f.connectWith(client.Config{URLs: []string{"hung.test:1"}, Timeout: time.Second})
	c.want("resolve hung.test", "ok")
	c.wantSoon("get @a", "unavailable")
}

func TestDialSkipsDeadAddresses(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	closedPort := harness.FreePorts(t, 1)[0]
	conn, err := client.DialFirst(ctx, "tcp", []string{blackholeAddress(t), closedPort, blackholeAddress(t), ln.Addr().String()})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	if got, want := conn.RemoteAddr().String(), ln.Addr().String(); got != want {
		t.Errorf("client connected to %s, want the only live address, %s", got, want)
	}
}

// hungPollProxy starts a proxy that hangs on long polls and forwards everything else. It returns
// the proxy's URL.
func hungPollProxy(f *fixture) string {
	return f.proxy(func(r *http.Request, _ string) action {
		if r.URL.Query().Has("wait") {
			return hang
		}
		return forward
	})
}

func watchFailsOver(f *fixture) {
	c := f.connect(hungPollProxy(f), f.url)
	c.want("watch @", "ok")
	c.want("next", "")
	f.do(f.put("@a", "1"))
	c.wantSoon("next", "@a=1")
}

// Repeated waits must fail over from a hung server even if each is shorter than a long poll.
func shortWaitsFailOver(f *fixture) {
	f.do(f.put("@a", "1"))
	c := f.connect(f.proxy(func(*http.Request, string) action { return hang }), f.url)
	harness.Until(f.t, "a long poll to return the key's value", func() bool { return c.run(f.key("wait-for @a 0 1")) == "1" })
}

func watchRetriesProxyErrors(f *fixture) {
	actions := []action{
		forward, http.StatusTooManyRequests, http.StatusBadGateway,
		http.StatusInternalServerError, http.StatusRequestTimeout, 522,
	}
	c := f.connect(f.proxy(func(*http.Request, string) action {
		if len(actions) == 0 {
			return forward
		}
		next := actions[0]
		actions = actions[1:]
		return next
	}))

	c.want("watch @", "ok")
	c.want("next", "")
	f.do(f.put("@a", "1"))
	c.want("next", "@a=1")
}

func callsToHungServerTimeOut(f *fixture) {
	hung := f.proxy(func(*http.Request, string) action { return hang })
	c := f.connectWith(client.Config{URLs: []string{hung}, Timeout: time.Second})
	c.wantSoon("get @a", "unavailable")
	c.wantSoon("put @a 1", "outcome unknown")
	c.wantSoon("lock @a 3600 0", "unavailable")
	c.wantSoon("lock @a 3600 1", "unavailable")
	f.connect(hung).wantSoon("lock @a 3600 0", "unavailable") // even with a long client timeout
}

// Another thread can stop a watch, whether it is waiting for a change or stuck on a hung server.
func blockedWatchCanBeStopped(f *fixture) {
	for _, url := range []string{f.url, hungPollProxy(f)} {
		c := f.connect(url)
		c.want("watch @", "ok")
		c.want("next", "")
		c.want("end-watch-after 0.2", "ok")
		c.wantSoon("next", "ended")
	}
}
