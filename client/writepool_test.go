package client_test

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"runtime/pprof"
	"strings"
	"testing"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// Writes share a connection, and avoid one that the server has closed while it was idle.
func TestConnectionsOfWrites(t *testing.T) {
	conns := make(chan net.Conn, 100)
	closed := make(chan struct{}, 100)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader(http.StatusEarlyHints)
		_, _ = io.WriteString(w, written)
	}))
	server.Config.ConnState = func(c net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			conns <- c
		case http.StateClosed:
			closed <- struct{}{}
		}
	}
	server.Start()
	defer server.Close()
	db, err := client.New(client.Config{URLs: []string{server.URL}, Timeout: harness.Patience})
	if err != nil {
		t.Fatal(err)
	}
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		if info.Conn == nil {
			t.Error("a trace of the caller has got no connection")
		}
	}})
	put := func() {
		t.Helper()
		if etag, err := db.Put(ctx, "a", "1", 0); etag != 7 || err != nil {
			t.Fatalf("Put = %d, %v, want 7 and nil", etag, err)
		}
	}
	for range 3 {
		put()
		put()
		harness.Until(t, "the client to watch its idle connection", func() bool {
			var stacks strings.Builder
			_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1)
			return strings.Contains(stacks.String(), "(*pooledConn).watch")
		})
	}
	if len(conns) != 1 {
		t.Fatalf("the writes have opened %d connections, want 1", len(conns))
	}
	_ = (<-conns).(*net.TCPConn).CloseWrite()
	<-closed // by the client
	put()
}
