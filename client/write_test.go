package client_test

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// net/http returns a connection to its pool even after a withdrawal has half-closed it. If the next
// write picks that connection, it must not count as sent or as a server failure.
func TestClientDoesNotReuseHalfClosedConnection(t *testing.T) {
	t.Parallel()
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if requests.Add(1) > 1 {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		conn, _, _ := http.NewResponseController(w).Hijack()
		t.Cleanup(func() { conn.Close() }) // keep it open so that net/http reuses it
		_, _ = io.Copy(io.Discard, conn)
		_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\nDengine-Index: 7\r\nContent-Length: 2\r\n\r\n{}")
	}))
	defer server.Close()

	other := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("client switched to the second address, want it to stay on the first")
	}))
	defer other.Close()
	db, err := client.New(client.Config{URLs: []string{server.URL, other.URL}, Timeout: 6 * time.Second})
	if err != nil {
		t.Fatal(err)
	}

	if _, err := db.Put(t.Context(), "a", "1", 0); err != nil {
		t.Fatalf("Put = %v, want success because the server responded with 200 on the half-closed connection", err)
	}

	_, err = db.Put(t.Context(), "a", "2", 0)
	if rejection, ok := errors.AsType[*client.Error](err); !ok || rejection.Status != http.StatusUnauthorized {
		t.Errorf("second Put = %v, want status 401", err)
	}
}

// Client has no Close method, so its connections must be closed when it is garbage collected.
func TestGarbageCollectedClientClosesConnections(t *testing.T) {
	var closed atomic.Bool
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ConnState = func(_ net.Conn, state http.ConnState) { closed.Store(state == http.StateClosed) }
	server.Start()
	defer server.Close()

	db, err := client.New(client.Config{URLs: []string{server.URL}})
	if err != nil {
		t.Fatal(err)
	}
	_ = db.Delete(t.Context(), "a")

	start := time.Now()
	harness.Until(t, "the connection to close", func() bool {
		runtime.GC()
		return closed.Load()
	})
	if took := time.Since(start); took > 20*time.Second {
		t.Errorf("connection closed after %v, want at most 20s (well before the idle timeout)", took)
	}
}

// A key is sent in the URL only if no proxy would rewrite or reject it.
func TestKeyIsSentInBodyUnlessItIsURLSafe(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]string{
		"users/a.b:7": "PUT /kv/users/a.b:7?ttl=1m0s", "txn": "PUT /kv/txn?ttl=1m0s",
		"": "", "a b": "", "a?b": "", "a%2Fb": "", "a//b": "", "a/../b": "", "/a": "", ".": "", "é": "", "a\x00b": "",
	} {
		if want == "" {
			want = "POST /kv/txn"
		}
		db := fakeClient(t, 0, func(r *http.Request) (*http.Response, error) {
			if got := r.Method + " " + r.URL.RequestURI(); got != want {
				t.Errorf("Put(%q) sent %s, want %s", key, got, want)
			}
			return respond(http.StatusOK, writeResponse)
		})

		if _, err := db.Put(t.Context(), key, "1", time.Minute); err != nil {
			t.Errorf("Put(%q): %v", key, err)
		}
	}
}
