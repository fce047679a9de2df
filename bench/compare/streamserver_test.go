package main

import (
	"bufio"
	"net"
	"strings"
	"testing"
)

func TestStreamServerAnswersEachExchange(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() { _ = serveStreams(ln) }() // until ln is closed

	for name, e := range map[string]exchange{"export": export(), "event stream": eventStream(), "WebSocket": webSocket()} {
		if err := e.once(ln.Addr().String()); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A proxy that loses or changes data must not get a result.
func TestExpectAcceptsOnlyTheExactReply(t *testing.T) {
	t.Parallel()
	want := redisValue(10_000)
	for got, ok := range map[string]bool{want: true, want[:9000]: false, strings.Replace(want, "x", "y", 1): false} {
		if err := expect(bufio.NewReader(strings.NewReader(got)), want); (err == nil) != ok {
			t.Errorf("expect returned %v for a reply of %d bytes, want success to be %t", err, len(got), ok)
		}
	}
}
