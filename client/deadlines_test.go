package client_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// This file contains the scenarios with short deadlines and slow links. TestScenarios runs them.

// A single call that times out must not make the client switch addresses or close its idle
// connections.
func lateCaller(s *stage) {
	var known sync.Map // client addresses seen so far
	var opened, strays atomic.Int32
	var isLate atomic.Bool
	first := s.proxy(func(r *http.Request, body string) fate {
		if isLate.Load() {
			return hang
		}
		if _, isKnown := known.LoadOrStore(r.RemoteAddr, true); !isKnown {
			opened.Add(1)
		}
		return forward
	})
	second := s.proxy(func(*http.Request, string) fate {
		strays.Add(1)
		return forward
	})

	c := s.connect(first, second)
	created := c.begin("wait-together @a")
	harness.Until(s.t, "four connections", func() bool { return opened.Load() >= 4 })
	s.do(s.put("@a", "1"))
	created("ok")
	before := opened.Load()

	isLate.Store(true)
	c.want("wait-for @a 0 0.05", "error")
	isLate.Store(false)
	c.want("get @a", "1")

	if n := strays.Load(); n != 0 {
		s.t.Errorf("second address received %d requests, want 0", n)
	}
	if n := opened.Load() - before; n != 0 {
		s.t.Errorf("the client opened %d new connections, want 0", n)
	}
}

// The client must switch away from a hung server even if each call is too short to try a second
// address.
func shortCallsAtAHungServer(s *stage) {
	var moved atomic.Bool
	hung := s.proxy(func(*http.Request, string) fate { return hang })
	second := s.proxy(func(*http.Request, string) fate {
		moved.Store(true)
		return forward
	})

	c := s.connectWith(client.Config{URLs: []string{hung, second}, Timeout: 90 * time.Millisecond})
	harness.Until(s.t, "a request at the second address", func() bool {
		c.run(s.key("get @a"))
		return moved.Load()
	})
}

// If there is only one address, a new connection may use the call's entire timeout.
func slowNewConnection(s *stage) {
	url := s.proxy(func(*http.Request, string) fate {
		<-time.After(2200 * time.Millisecond)
		return http.StatusTeapot
	})
	s.connectWith(client.Config{URLs: []string{url}, Timeout: 4 * time.Second}).want("get @a", "rejected ")
}

// The attempt times out too quickly for the client to close its idle connections, but the retry
// must still use a new one.
func shortCallOnADeadConnection(s *stage) {
	var known sync.Map
	var opened atomic.Int32
	var isLost atomic.Bool
	url := s.proxy(func(r *http.Request, _ string) fate {
		_, isKnown := known.LoadOrStore(r.RemoteAddr, true)
		switch {
		case isLost.Load() && isKnown:
			return hang
		case isLost.Load():
			return http.StatusTeapot
		case !isKnown:
			opened.Add(1)
		}
		return forward
	})

	c := s.connectWith(client.Config{URLs: []string{url}, Timeout: 1800 * time.Millisecond})
	created := c.begin("wait-together @a")
	harness.Until(s.t, "four connections", func() bool { return opened.Load() >= 4 })
	s.do(s.put("@a", "1"))
	created("ok")

	isLost.Store(true)
	c.want("get @a", "rejected ")
}

// An upload that takes more than half of the timeout is not restarted, even though the client's
// kernel accepts all of it immediately.
func slowUpload(s *stage) {
	harness.RequireSendQueueSize(s.t)
	const uploadTime = 2500 * time.Millisecond
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 4096)
		})
	}}
	ln, err := config.Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		s.t.Fatal(err)
	}

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		const steps = 25
		began := time.Now()
		for i := range time.Duration(steps) {
			<-time.After(time.Until(began.Add(uploadTime * (i + 1) / steps)))
			_, _ = io.CopyN(io.Discard, r.Body, r.ContentLength/steps+1)
		}
		w.WriteHeader(http.StatusTeapot)
	})}
	go func() { _ = server.Serve(ln) }()
	defer server.Close()

	urls := []string{ln.Addr().String(), ln.Addr().String()}
	s.connectWith(client.Config{URLs: urls, Timeout: 4 * time.Second}).want("put-bytes @a 200000", "rejected ")
}
