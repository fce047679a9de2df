package httpserver_test

import (
	"io"
	"strconv"
	"sync"
	"testing"

	"github.com/dengine/dengine/internal/http/httpserver"
)

// Pipelined requests are answered in order, regardless of how each is handled or where the input is
// split.
func TestResponsesAreInOrder(t *testing.T) {
	t.Parallel()
	s := start(t, httpserver.DefaultLimits())
	requests := []string{quickGet, slowGet, waitGet, putAbc, bigGet}
	bodies := map[string]string{
		quickGet: "quick",
		slowGet:  "served /slow ",
		waitGet:  "waited",
		putAbc:   "served /put abc",
		bigGet:   string(big),
	}

	for _, first := range requests {
		for _, second := range requests {
			all := first + second + quickGet
			for _, cut := range []int{0, len(first) - 1, len(first), len(first) + 9} {
				c := s.dial(t)
				done := make(chan struct{})
				go func() {
					defer close(done)
					for _, r := range []string{first, second} {
						if r == waitGet {
							s.answer(bodies[r])
						}
					}
				}()

				c.sendPieces(all[:cut], all[cut:])
				c.want(bodies[first], bodies[second], "quick")
				<-done
				_ = c.Close()
			}
		}
	}
}

// Every request must be served, even if the pipeline spans many reads and is immediately followed
// by EOF.
func TestManyPipelinedRequests(t *testing.T) {
	t.Parallel()
	s := start(t, httpserver.DefaultLimits())
	const many = 10000

	for first, want := range map[string]string{quickGet: "quick", putAbc: "served /put abc"} {
		c := s.dial(t)
		// Don't half-close until the first response arrives, or a delayed write would be dropped.
		mayClose := make(chan struct{})
		go func() {
			_, _ = io.WriteString(c.TCPConn, first+repeat(quickGet, many))
			<-mayClose
			_ = c.CloseWrite()
		}()

		c.want(want)
		close(mayClose)
		for range many {
			c.want("quick")
		}
		c.wantEnd()
	}
}

// A body must never be parsed as a request, regardless of its size or where the input is split.
func TestBodiesAreNotRequests(t *testing.T) {
	t.Parallel()
	s := start(t, httpserver.DefaultLimits())
	for _, n := range []int{1, 100, 10_000} {
		body := repeat(quickGet, n)
		head := putHead + strconv.Itoa(len(body)) + "\r\n\r\n"
		chunked := "PUT /put HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" +
			strconv.FormatInt(int64(len(body)), 16) + "\r\n"

		for _, sent := range [][]string{
			{head, body},
			{head[:20], head[20:], body},
			{head + body[:5], body[5:]},
			{head + body},
			{chunked, body + "\r\n0\r\n\r\n"},
			{chunked + body[:5], body[5:] + "\r\n0\r", "\n\r\n"},
			{chunked + body + "\r\n0\r\n\r\n"},
		} {
			c := s.dial(t)
			c.sendPieces(sent...)
			c.want("served /put " + body)
			c.send(quickGet + quickGet)
			c.want("quick", "quick")
		}
	}
}

// Requests that arrive while earlier responses are being written must each be answered exactly
// once.
func TestNoRequestIsLostInAHurry(t *testing.T) {
	t.Parallel()
	s := start(t, httpserver.DefaultLimits(), func(s *testServer) { s.let = nil })
	const many = 4000

	var all sync.WaitGroup
	for ahead := range 4 {
		c := s.dial(t)
		sent := make(chan struct{}, 1+ahead)
		all.Go(func() {
			defer close(sent)
			for range many {
				sent <- struct{}{}
				if _, err := io.WriteString(c.TCPConn, waitGet); err != nil {
					t.Error(err)
					return
				}
			}
		})

		all.Go(func() {
			for range sent {
				c.want("at once")
			}
			c.send(slowGet)
			c.want("served /slow ")
		})
	}
	all.Wait()
}

func TestHalfClosedClientGetsItsResponse(t *testing.T) {
	t.Parallel()
	s := start(t, httpserver.DefaultLimits())
	for request, body := range map[string]string{waitGet: "at last", slowGet: "served /slow ", quickGet: "quick"} {
		for range 20 {
			c := s.dial(t)
			c.send(request)
			if err := c.CloseWrite(); err != nil {
				t.Fatal(err)
			}

			if body == "at last" {
				s.answer(body)
			}
			c.want(body)
			c.wantEnd()
		}
	}
}

// By default, fasthttp would buffer a response until the next pipelined request has been answered
// too.
func TestResponseDoesNotWaitForASlowOne(t *testing.T) {
	t.Parallel()
	s := start(t, httpserver.DefaultLimits())
	c := s.dial(t)
	c.send(quickGet + quickGet + waitGet + quickGet)
	defer c.want("at last", "quick")
	defer s.answer("at last") // deferred so that the handler returns even if the test fails
	c.want("quick", "quick")
}

// fasthttp does not recover from panics, so the server has to.
func TestPanics(t *testing.T) {
	t.Parallel()
	s := start(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) {
			if string(x.Head.Target) == "/tunnel" {
				x.Tunnel(func(*httpserver.Tunnel) { panic("deliberate panic") }, nil)
				return
			}
			panic("deliberate panic")
		}
	})

	got := exchange(t, s.addr, slowGet)
	wantPrefix(t, "response after a panic", got, "HTTP/1.1 500")
	wantContains(t, "response after a panic", got, "Executed: true")

	exchange(t, s.addr, "GET /tunnel HTTP/1.1\r\nHost: x\r\n\r\n")
	if s.ServeFrames(func(*httpserver.Frames) { panic("deliberate panic") }) {
		t.Error("ServeFrames = true after a panic, want false")
	}

	c := s.dial(t)
	c.send(quickGet)
	c.want("quick")
}
