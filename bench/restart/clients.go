package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/dengine/dengine/test/harness"
)

const (
	arrivalInterval = 10 * time.Millisecond // how often a new client connects
	uploadBytes     = 20                    // small enough to finish within the drain timeout
	uploadInterval  = 100 * time.Millisecond
)

// doRequest sends a request on a new connection so that net/http won't retry it.
func doRequest(method, url, body string, headers ...string) (harness.Response, error) {
	client := &http.Client{Timeout: harness.WaitTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	return harness.Do(client, method, url, body, headers...)
}

// An openLoopLoad starts new clients at a fixed rate, even if earlier ones are still waiting. Each
// client connects and sends a single write.
type openLoopLoad struct {
	stopped chan struct{}
	wg      sync.WaitGroup

	mu       sync.Mutex
	requests int
	failures []string
	slowest  time.Duration
}

func startOpenLoop(addr string) *openLoopLoad {
	l := &openLoopLoad{stopped: make(chan struct{})}
	l.wg.Go(func() {
		tick := time.NewTicker(arrivalInterval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				l.wg.Go(func() { l.write(addr) })
			case <-l.stopped:
				return
			}
		}
	})
	return l
}

func (l *openLoopLoad) write(addr string) {
	start := time.Now()
	resp, err := doRequest(http.MethodPut, "http://"+addr+"/kv/arrival", "x")
	latency := time.Since(start)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests++
	l.slowest = max(l.slowest, latency)
	if err != nil || resp.Status != http.StatusOK {
		l.failures = append(l.failures, fmt.Sprintf("new connection: status %d, error %v", resp.Status, err))
	}
}

// stop waits for outstanding requests, adds the totals to r, and returns the highest latency.
func (l *openLoopLoad) stop(r *result) time.Duration {
	close(l.stopped)
	l.wg.Wait()
	r.requests += l.requests
	r.failures = append(r.failures, l.failures...)
	return l.slowest
}

// longRequests tracks three long-running requests: a WebSocket, a long poll and a slow upload.
type longRequests struct {
	addr     string
	socket   net.Conn
	upgraded chan struct{} // closed after the upgrade
	wg       sync.WaitGroup

	uploadOK bool
	pollOK   bool // the long poll saw the new value
}

// openLongRequests starts the three requests and returns once they are in flight. If endless is
// true, the upload continues until the upgrade is complete.
func openLongRequests(t harness.T, addr string, endless bool) *longRequests {
	l := &longRequests{addr: addr, upgraded: make(chan struct{})}
	dial := func(request string) net.Conn {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		_ = c.SetDeadline(time.Now().Add(harness.WaitTimeout)) // fails only if the connection is closed
		_, _ = io.WriteString(c, request)                      // errors surface when we read the response
		return c
	}

	l.socket = dial("GET /echo HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
		"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n")
	if status := readStatus(l.socket); status != http.StatusSwitchingProtocols {
		t.Fatalf("open a WebSocket: status %d, want 101", status)
	}

	resp, err := doRequest(http.MethodPut, "http://"+addr+"/kv/watched", "before")
	if err != nil {
		t.Fatal(err)
	}
	l.wg.Go(func() { l.watch(resp.Header.Get("ETag")) })

	upload := dial("PUT /kv/upload HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n")
	l.wg.Go(func() { l.upload(upload, endless) })

	time.Sleep(3 * uploadInterval) // give the requests time to reach the nodes
	return l
}

// readStatus reads a response from c and returns its status code, or 0 on error.
func readStatus(c net.Conn) int {
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return 0
	}
	return resp.StatusCode
}

// watch long-polls the watched key until it changes. Like a real client, it polls again after each
// 304.
func (l *longRequests) watch(etag string) {
	for {
		resp, err := doRequest(http.MethodGet, "http://"+l.addr+"/kv/watched?wait=30s", "", "If-None-Match: "+etag)
		if err != nil || resp.Status != http.StatusNotModified {
			l.pollOK = resp.Status == http.StatusOK
			return
		}
	}
}

// upload sends a request body one byte at a time.
func (l *longRequests) upload(c net.Conn, endless bool) {
	defer c.Close()
	for sent := 0; sent < uploadBytes || endless; sent++ {
		_, _ = io.WriteString(c, "1\r\nx\r\n") // errors surface when we read the response
		time.Sleep(uploadInterval)
		select {
		case <-l.upgraded:
			endless = false
		default:
		}
	}

	_, _ = io.WriteString(c, "0\r\n\r\n")
	l.uploadOK = readStatus(c) == http.StatusOK
}

// finish completes the requests after an upgrade and records in r which of them survived.
func (l *longRequests) finish(r *result) {
	close(l.upgraded)
	_, _ = doRequest(http.MethodPut, "http://"+l.addr+"/kv/watched", "after") // if this fails, so will the long poll
	l.wg.Wait()
	if l.pollOK {
		r.polls++
	}
	if l.uploadOK {
		r.uploads++
	}

	defer l.socket.Close()
	_, _ = io.WriteString(l.socket, "x") // errors surface in the Read below
	if _, err := l.socket.Read(make([]byte, 1)); err == nil {
		r.sockets++
	}
}
