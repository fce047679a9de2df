package main

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// startPlain starts a plainServer and connects to it.
func startPlain(t *testing.T) net.Conn {
	t.Helper()
	s, err := listenPlain("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() { _ = s.run() }() // runs until the process exits

	c, err := net.Dial("tcp", s.addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	return c
}

func TestStubBackendHandlesSplitAndPipelinedRequests(t *testing.T) {
	t.Parallel()
	post := "POST /16 HTTP/1.1\r\nHost: x\r\ncontent-length: 4\r\n\r\nGET "
	for name, chunks := range map[string][]string{
		"pipelined requests":   {strings.Repeat(post, 3)},
		"one byte at a time":   strings.Split(strings.Repeat(post, 3), ""),
		"body sent separately": {post[:len(post)-4], "GET " + post + post[:len(post)-2], "T "},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startPlain(t)
			for _, p := range chunks {
				if _, err := io.WriteString(c, p); err != nil {
					t.Fatal(err)
				}
			}

			r := bufio.NewReader(c)
			for range 3 {
				resp, err := http.ReadResponse(r, nil)
				if err != nil {
					t.Fatal(err)
				}
				body, err := io.ReadAll(resp.Body)
				if err != nil {
					t.Fatalf("reading the body: %v", err)
				}
				if resp.StatusCode != http.StatusOK {
					t.Errorf("status = %d, want 200", resp.StatusCode)
				}
				if len(body) != 16 {
					t.Errorf("body length = %d, want 16", len(body))
				}
			}
		})
	}
}
