package crosstalk

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
)

// TestMain lets the test binary double as dengine-node, so that the nodes also run under the race
// detector.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "dengine-node" {
		node.Main(registerRoutes)
		return
	}
	os.Exit(harness.Test(m))
}

// largeBodyTags is the number of tags in a large body. It is high enough that both the node and the
// balancer stream the body.
const largeBodyTags = 8000

// forgedResponse returns a raw HTTP response for a handler to write after its real one.
func forgedResponse(tag string) string {
	return fmt.Sprintf("HTTP/1.1 200 OK\r\nTag: %s\r\nContent-Length: %d\r\n\r\n%s", tag, len(tag), tag)
}

// registerRoutes registers handlers that include the request's tag in everything they write. Most
// of them misbehave on purpose.
func registerRoutes(n *node.Node) {
	route := func(name string, h func(w http.ResponseWriter, r *http.Request, tag string)) {
		n.Handle("/"+name+"/{tag}", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Tag", r.PathValue("tag"))
			h(w, r, r.PathValue("tag"))
		}))
	}

	route("file", func(w http.ResponseWriter, r *http.Request, tag string) {
		http.ServeContent(w, r, "a.txt", time.Time{}, strings.NewReader(strings.Repeat(tag, largeBodyTags)))
	})
	route("echo", func(w http.ResponseWriter, r *http.Request, _ string) {
		if _, err := io.Copy(w, r.Body); err != nil {
			panic(http.ErrAbortHandler)
		}
	})

	route("surplus", func(w http.ResponseWriter, _ *http.Request, tag string) {
		w.Header().Set("Content-Length", strconv.Itoa(len(tag)))
		_, _ = io.WriteString(w, tag)
		w.(http.Flusher).Flush()
		<-time.After(50 * time.Millisecond) // give the balancer time to reuse the connection for another client
		_, _ = io.WriteString(w, forgedResponse(tag))
	})
	route("nothing", func(w http.ResponseWriter, _ *http.Request, tag string) {
		w.WriteHeader(http.StatusNoContent)
		w.(http.Flusher).Flush()
		_, _ = io.WriteString(w, forgedResponse(tag))
	})
	route("short", func(w http.ResponseWriter, _ *http.Request, tag string) {
		w.Header().Set("Content-Length", "1000")
		_, _ = io.WriteString(w, tag)
	})
	route("panic", func(w http.ResponseWriter, _ *http.Request, tag string) {
		_, _ = io.WriteString(w, strings.Repeat(tag, largeBodyTags))
		panic(http.ErrAbortHandler)
	})
	route("late", func(w http.ResponseWriter, r *http.Request, tag string) {
		go func() { _, _ = io.Copy(io.Discard, r.Body) }() // keeps reading after the handler returns
		_, _ = io.WriteString(w, tag)
	})

	n.HandleTx("POST /tx/{tag}", func(tx *node.Tx, w http.ResponseWriter, r *http.Request) {
		tx.Put(r.PathValue("tag"), "")
		w.Header().Set("Tag", r.PathValue("tag"))
		_, _ = io.Copy(w, r.Body)
	})
}
