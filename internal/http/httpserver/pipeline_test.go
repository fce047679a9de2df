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
func TestPipelinedRequestsAreAnsweredInOrder(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	requests := []string{quickGet, echoGet, waitGet, putAbc, bigGet}
	bodies := map[string]string{
		quickGet: "quick",
		echoGet:  "served /slow ",
		waitGet:  "waited",
		putAbc:   "served /put abc",
		bigGet:   string(bigBody),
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
							s.unblock(bodies[r])
						}
					}
				}()

				c.sendParts(all[:cut], all[cut:])
				c.wantBodies(bodies[first], bodies[second], "quick")
				<-done
				_ = c.Close()
			}
		}
	}
}

// Every request must be served, even if the pipeline spans many reads and is immediately followed
// by EOF.
func TestEveryRequestInLongPipelineIsServed(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	const numRequests = 10000

	for first, want := range map[string]string{quickGet: "quick", putAbc: "served /put abc"} {
		c := s.dial(t)
		// Don't half-close until the first response arrives, or a delayed write would be dropped.
		mayClose := make(chan struct{})
		go func() {
			_, _ = io.WriteString(c.TCPConn, first+repeat(quickGet, numRequests))
			<-mayClose
			_ = c.CloseWrite()
		}()

		c.wantBodies(want)
		close(mayClose)
		for range numRequests {
			c.wantBodies("quick")
		}
		c.wantEOF()
	}
}

// A body must never be parsed as a request, regardless of its size or where the input is split.
func TestBodyIsNeverParsedAsRequest(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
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
			c.sendParts(sent...)
			c.wantBodies("served /put " + body)
			c.send(quickGet + quickGet)
			c.wantBodies("quick", "quick")
		}
	}
}

// Requests that arrive while earlier responses are being written must each be answered exactly
// once.
func TestEachPipelinedRequestIsAnsweredExactlyOnce(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) { s.release = nil })
	const numRequests = 4000

	var wg sync.WaitGroup
	for ahead := range 4 {
		c := s.dial(t)
		sent := make(chan struct{}, 1+ahead)
		readerDone := make(chan struct{})
		wg.Go(func() {
			defer close(sent)
			for range numRequests {
				select {
				case sent <- struct{}{}:
				case <-readerDone:
					return
				}
				if _, err := io.WriteString(c.TCPConn, waitGet); err != nil {
					t.Error(err)
					return
				}
			}
		})

		wg.Go(func() {
			defer close(readerDone)
			for range sent {
				c.wantBodies("at once")
			}
			c.send(echoGet)
			c.wantBodies("served /slow ")
		})
	}
	wg.Wait()
}

func TestHalfClosedClientGetsItsResponse(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	for request, body := range map[string]string{waitGet: "at last", echoGet: "served /slow ", quickGet: "quick"} {
		for range 20 {
			c := s.dial(t)
			c.send(request)
			if err := c.CloseWrite(); err != nil {
				t.Fatal(err)
			}

			if body == "at last" {
				s.unblock(body)
			}
			c.wantBodies(body)
			c.wantEOF()
		}
	}
}

// By default, fasthttp would buffer a response until the next pipelined request has been answered
// too.
func TestPipelinedResponsesAreFlushedImmediately(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits())
	c := s.dial(t)
	c.send(quickGet + quickGet + waitGet + quickGet)
	defer c.wantBodies("at last", "quick")
	defer s.unblock("at last") // deferred so that the handler returns even if the test fails
	c.wantBodies("quick", "quick")
}

// fasthttp does not recover from panics, so the server has to.
func TestHandlerPanicDoesNotAffectOtherConnections(t *testing.T) {
	t.Parallel()
	s := startServer(t, httpserver.DefaultLimits(), func(s *testServer) {
		s.serve = func(x *httpserver.Exchange) {
			if string(x.Head.Target) == "/tunnel" {
				x.Tunnel(func(*httpserver.Tunnel) { panic("deliberate panic") }, nil)
				return
			}
			panic("deliberate panic")
		}
	})

	got := rawRoundTrip(t, s.addr, echoGet)
	wantPrefix(t, "response after a panic", got, "HTTP/1.1 500")
	wantContains(t, "response after a panic", got, "Executed: true")

	rawRoundTrip(t, s.addr, "GET /tunnel HTTP/1.1\r\nHost: x\r\n\r\n")
	if s.ServeFrames(func(*httpserver.Frames) { panic("deliberate panic") }) {
		t.Error("ServeFrames reported success although its callback panicked")
	}

	c := s.dial(t)
	c.send(quickGet)
	c.wantBodies("quick")
}
