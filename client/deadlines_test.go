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
func oneTimeoutDoesNotSwitchServer(f *fixture) {
	var known sync.Map // client addresses seen so far
	var opened, strayRequests atomic.Int32
	var hanging atomic.Bool
	first := f.proxy(func(r *http.Request, body string) action {
		if hanging.Load() {
			return hang
		}
		if _, seen := known.LoadOrStore(r.RemoteAddr, true); !seen {
			opened.Add(1)
		}
		return forward
	})
	second := f.proxy(func(*http.Request, string) action {
		strayRequests.Add(1)
		return forward
	})

	c := f.connect(first, second)
	created := c.start("wait-together @a")
	harness.Until(f.t, "the client to open four connections", func() bool { return opened.Load() >= 4 })
	f.do(f.put("@a", "1"))
	created("ok")
	before := opened.Load()

	hanging.Store(true)
	c.want("wait-for @a 0 0.05", "error")
	hanging.Store(false)
	c.want("get @a", "1")

	if n := strayRequests.Load(); n != 0 {
		f.t.Errorf("the second server received %d requests after a single timeout on the first, want 0", n)
	}
	if n := opened.Load() - before; n != 0 {
		f.t.Errorf("the client opened %d new connections after a single timeout, want 0", n)
	}
}

// The client must switch away from a hung server even if each call is too short to try a second
// address.
func shortCallsFailOver(f *fixture) {
	var switched atomic.Bool
	hung := f.proxy(func(*http.Request, string) action { return hang })
	second := f.proxy(func(*http.Request, string) action {
		switched.Store(true)
		return forward
	})

	c := f.connectWith(client.Config{URLs: []string{hung, second}, Timeout: 90 * time.Millisecond})
	harness.Until(f.t, "a request at the second address", func() bool {
		c.run(f.key("get @a"))
		return switched.Load()
	})
}

// If there is only one address, a new connection may use the call's entire timeout, up to 5 s.
func soleAddressGetsFullTimeout(f *fixture) {
	url := f.proxy(func(*http.Request, string) action {
		<-time.After(2200 * time.Millisecond)
		return http.StatusTeapot
	})
	f.connectWith(client.Config{URLs: []string{url}, Timeout: 4 * time.Second}).want("get @a", "rejected ")
}

// The attempt times out too quickly for the client to close its idle connections, but the retry
// must still use a new one.
func retryUsesNewConnection(f *fixture) {
	var known sync.Map
	var opened atomic.Int32
	var natReset atomic.Bool
	url := f.proxy(func(r *http.Request, _ string) action {
		_, seen := known.LoadOrStore(r.RemoteAddr, true)
		switch {
		case natReset.Load() && seen:
			return hang
		case natReset.Load():
			return http.StatusTeapot
		case !seen:
			opened.Add(1)
		}
		return forward
	})

	c := f.connectWith(client.Config{URLs: []string{url}, Timeout: 1800 * time.Millisecond})
	created := c.start("wait-together @a")
	harness.Until(f.t, "the client to open four connections", func() bool { return opened.Load() >= 4 })
	f.do(f.put("@a", "1"))
	created("ok")

	natReset.Store(true)
	c.want("get @a", "rejected ")
}

// An upload that takes more than half of the timeout is not restarted, even though the client's
// kernel accepts all of it immediately.
func slowUploadIsNotRestarted(f *fixture) {
	harness.RequireSendQueueSize(f.t)
	const uploadTime = 2500 * time.Millisecond
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 4096)
		})
	}}
	ln, err := config.Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		f.t.Fatal(err)
	}

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		const steps = 25
		start := time.Now()
		for i := range time.Duration(steps) {
			<-time.After(time.Until(start.Add(uploadTime * (i + 1) / steps)))
			_, _ = io.CopyN(io.Discard, r.Body, r.ContentLength/steps+1)
		}
		w.Header().Set("Dengine-Outcome", "not-applied")
		w.WriteHeader(http.StatusTeapot)
	})}
	go func() { _ = server.Serve(ln) }()
	defer server.Close()

	urls := []string{ln.Addr().String(), ln.Addr().String()}
	f.connectWith(client.Config{URLs: urls, Timeout: 4 * time.Second}).want("put-bytes @a 200000", "rejected ")
}
