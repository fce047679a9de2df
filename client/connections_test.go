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
func deadIdleConnections(s *stage) {
	var known sync.Map // client addresses seen before the NAT reset
	var opened, wasted atomic.Int32
	var isLost atomic.Bool
	url := s.proxy(func(r *http.Request, _ string) fate {
		if !isLost.Load() {
			if _, isKnown := known.LoadOrStore(r.RemoteAddr, true); !isKnown {
				opened.Add(1)
			}
		} else if _, isKnown := known.Load(r.RemoteAddr); isKnown {
			wasted.Add(1)
			return hang
		}
		return forward
	})

	c := s.connect(url)
	created := c.begin("wait-together @a")
	harness.Until(s.t, "four connections", func() bool { return opened.Load() >= 4 })
	s.do(s.put("@a", "1"))
	created("ok")

	isLost.Store(true)
	c.want("add @a 1", "2")
	c.want("get @a", "2")
	if n := wasted.Load(); n != 1 {
		s.t.Errorf("client tried %d dead connections, want 1", n)
	}
}

// A write that never gets past the TLS handshake must be reported as not executed, and must not
// leak connections.
func hungHandshake(s *stage) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		s.t.Fatal(err)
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
	s.connectWith(client.Config{URLs: []string{hung}, Timeout: time.Second}).wantSoon("put @a 1", "unavailable")
	s.connect(hung, s.url).want("put @a 1", "ok")
	harness.Until(s.t, "the client to close all hung connections", func() bool {
		return accepted.Load() > 0 && closed.Load() == accepted.Load()
	})
}

// blackholeAddress returns an address that drops SYN packets because its accept queue is full.
func deadAddress(t *testing.T) string {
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
func addressesOfAName(s *stage) {
	port := func(address string) string { return address[strings.LastIndexByte(address, ':')+1:] }
	c := s.connect("localhost:1")
	c.want("resolve localhost "+port(deadAddress(s.t))+" "+port(s.url), "ok")
	c.wantSoon("get @a", "absent")

	c = s.connectWith(client.Config{URLs: []string{"hung.test:1"}, Timeout: time.Second})
	c.want("resolve hung.test", "ok")
	c.wantSoon("get @a", "unavailable")
}

func TestDialPassesDeadAddresses(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	refusing := harness.FreePorts(t, 1)[0]
	conn, err := client.DialFirst(ctx, "tcp", []string{deadAddress(t), refusing, deadAddress(t), ln.Addr().String()})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	if got, want := conn.RemoteAddr().String(), ln.Addr().String(); got != want {
		t.Errorf("connected to %s, want %s", got, want)
	}
}

// hungPollProxy starts a proxy that hangs on long polls and forwards everything else. It returns
// the proxy's URL.
func hangingPolls(s *stage) string {
	return s.proxy(func(r *http.Request, _ string) fate {
		if r.URL.Query().Has("wait") {
			return hang
		}
		return forward
	})
}

func watchAtAHungServer(s *stage) {
	c := s.connect(hangingPolls(s), s.url)
	c.want("watch @", "ok")
	c.want("next", "")
	s.do(s.put("@a", "1"))
	c.wantSoon("next", "@a=1")
}

// Repeated waits must fail over from a hung server even if each is shorter than a long poll.
func shortWaits(s *stage) {
	s.do(s.put("@a", "1"))
	c := s.connect(s.proxy(func(*http.Request, string) fate { return hang }), s.url)
	harness.Until(s.t, "a wait to see the key", func() bool { return c.run(s.key("wait-for @a 0 1")) == "1" })
}

func watchBehindAProxy(s *stage) {
	fates := []fate{
		forward, http.StatusTooManyRequests, http.StatusBadGateway,
		http.StatusInternalServerError, http.StatusRequestTimeout, 522,
	}
	c := s.connect(s.proxy(func(*http.Request, string) fate {
		if len(fates) == 0 {
			return forward
		}
		next := fates[0]
		fates = fates[1:]
		return next
	}))

	c.want("watch @", "ok")
	c.want("next", "")
	s.do(s.put("@a", "1"))
	c.want("next", "@a=1")
}

func timeout(s *stage) {
	hung := s.proxy(func(*http.Request, string) fate { return hang })
	c := s.connectWith(client.Config{URLs: []string{hung}, Timeout: time.Second})
	c.wantSoon("get @a", "unavailable")
	c.wantSoon("put @a 1", "outcome unknown")
	c.wantSoon("lock @a 3600 0", "unavailable")
	c.wantSoon("lock @a 3600 1", "unavailable")
	s.connect(hung).wantSoon("lock @a 3600 0", "unavailable") // even with a long client timeout
}

// Another thread can stop a watch, whether it is waiting for a change or stuck on a hung server.
func endOfAWatch(s *stage) {
	for _, url := range []string{s.url, hangingPolls(s)} {
		c := s.connect(url)
		c.want("watch @", "ok")
		c.want("next", "")
		c.want("end-watch-after 0.2", "ok")
		c.wantSoon("next", "ended")
	}
}
