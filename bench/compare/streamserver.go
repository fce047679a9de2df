package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"github.com/dengine/dengine/test/harness"
)

// streamCommand is the subcommand that runs an HTTP server for responses that have no length. Its only
// argument is the address to listen on.
const streamCommand = "stream-server"

// The paths of the stream server. Any other path gets a short response.
const (
	exportPath    = "/export"    // exportChunks chunks of chunkSize bytes, all at once
	eventsPath    = "/events"    // one event, and then silence
	webSocketPath = "/websocket" // one message, and then silence
)

const (
	exportChunks = 20_000
	chunkSize    = 100

	firstEvent   = "data: hello\n\n"
	firstMessage = "\x81\x05hello"
)

func runStreamServer(args []string, stderr io.Writer) int {
	ln, err := net.Listen("tcp", strings.Join(args, " "))
	if err == nil {
		err = serveStreams(ln)
	}
	fmt.Fprintf(stderr, "%s: %v\n", streamCommand, err)
	return 1
}

// serveStreams serves until ln fails. It writes its responses by hand, because net/http would merge the chunks.
func serveStreams(ln net.Listener) error {
	const chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n"
	chunk := func(data string) string { return fmt.Sprintf("%x\r\n%s\r\n", len(data), data) }
	responses := map[string][]byte{
		exportPath: []byte(chunked + "\r\n" + strings.Repeat(chunk(strings.Repeat("x", chunkSize)), exportChunks) + chunk("")),
		eventsPath: []byte(chunked + "Content-Type: text/event-stream\r\n\r\n" + chunk(firstEvent)),
		webSocketPath: []byte("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
			"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n" + firstMessage), // for the key in webSocket
	}

	for {
		c, err := ln.Accept()
		if err != nil {
			return err
		}
		go respondFrom(responses, c)
	}
}

// respondFrom answers c's requests until it is closed.
func respondFrom(responses map[string][]byte, c net.Conn) {
	defer c.Close()
	for in := bufio.NewReader(c); ; {
		r, err := http.ReadRequest(in)
		if err != nil {
			return
		}

		response, ok := responses[r.URL.Path]
		if !ok {
			response = plainFound
		}
		if _, err := c.Write(response); err != nil {
			return
		}
	}
}

// startStreamServer starts a stream server, and returns its address and PID.
func startStreamServer(t harness.T) (proxyConfig, int) {
	t.Helper()
	addr := harness.FreePorts(t, 1)[0]
	p := harness.StartProcess(t, t.TempDir(), executable(t), []string{streamCommand, addr})
	p.Name = "streams"
	harness.WaitForPort(t, p.Name, addr)
	return proxyConfig{Backends: []backend{{p.Name, addr, addr}}}, p.PID()
}

// httpGet returns an exchange that expects the given status, and then calls receive. headers must end
// with CRLF unless it is empty.
func httpGet(path, headers string, status int, receive func(body io.Reader, rest *bufio.Reader) error) exchange {
	return exchange{"GET " + path + " HTTP/1.1\r\nHost: localhost\r\n" + headers + "\r\n", func(in *bufio.Reader) error {
		resp, err := http.ReadResponse(in, nil) //nolint:bodyclose // closing would wait for the end of a stream
		if err != nil {
			return err
		}
		if resp.StatusCode != status {
			return fmt.Errorf("GET %s: %s, want %d", path, resp.Status, status)
		}
		return receive(resp.Body, in)
	}}
}

// export downloads the small chunks.
func export() exchange {
	return httpGet(exportPath, "", http.StatusOK, func(body io.Reader, _ *bufio.Reader) error {
		n, err := io.Copy(io.Discard, body)
		if err == nil && n != exportChunks*chunkSize {
			return fmt.Errorf("the export has %d B, want %d", n, exportChunks*chunkSize)
		}
		return err
	})
}

// eventStream opens an event stream and reads its first event.
func eventStream() exchange {
	return httpGet(eventsPath, "Accept: text/event-stream\r\n", http.StatusOK, func(body io.Reader, _ *bufio.Reader) error {
		return expect(bufio.NewReader(body), firstEvent)
	})
}

// webSocket opens a WebSocket and reads its first message.
func webSocket() exchange {
	const headers = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
	return httpGet(webSocketPath, headers, http.StatusSwitchingProtocols, func(_ io.Reader, rest *bufio.Reader) error {
		return expect(rest, firstMessage)
	})
}
