package client_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node/nodetest"
)

// A movableAddress is a proxy that can be pointed at different servers.
type movableAddress struct {
	url     string
	handler atomic.Pointer[http.HandlerFunc]
}

func (f *fixture) movableAddress(handler http.HandlerFunc) *movableAddress {
	a := new(movableAddress)
	a.serve(handler)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { (*a.handler.Load())(w, r) }))
	f.t.Cleanup(server.Close)
	a.url = server.URL
	return a
}

func (a *movableAddress) serve(handler http.HandlerFunc) { a.handler.Store(&handler) }

func forwardTo(server string) http.HandlerFunc {
	target, _ := url.Parse(server)
	return httputil.NewSingleHostReverseProxy(target).ServeHTTP
}

// unavailable returns a handler that rejects every request, as a node of the given origin would.
func unavailable(code, origin string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Dengine-Outcome", "not-applied")
		w.Header().Set("Dengine-Index", "1")
		w.Header().Set("Dengine-Origin", origin)
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = io.WriteString(w, `{"error":"`+code+`"}`)
	}
}

func clientStaysInItsCluster(f *fixture) {
	ours, theirs := forwardTo(f.url), forwardTo(nodetest.Start(f.t, nil).URL)
	down := unavailable("no_leader", "")
	first, second := f.movableAddress(ours), f.movableAddress(theirs)
	c := f.connectWith(client.Config{URLs: []string{first.url, second.url}, Timeout: 2 * time.Second})
	c.want("put @a 1", "ok")

	first.serve(down)
	c.want("get @a", "unavailable")
	if message := c.run("last-error"); !strings.Contains(message, "different cluster") {
		f.t.Errorf("error = %q, want it to mention the other cluster", message)
	}
	c.want("put @a 2", "unavailable")

	// A stray node that serves nothing does not make the client forget its cluster.
	first.serve(unavailable("no_leader", "stray"))
	second.serve(down)
	c.want("get @a", "unavailable")
	second.serve(ours)
	c.want("get @a", "1")

	// Another cluster's balancer does not keep the client to itself.
	var refused atomic.Bool
	first.serve(func(w http.ResponseWriter, r *http.Request) {
		if refused.Swap(true) {
			theirs(w, r)
			return
		}
		second.serve(ours)
		unavailable("other_cluster", "")(w, r)
	})
	second.serve(down)
	c.want("get @a", "1")

	// It follows a new cluster at the address that it was using, and then at the others.
	second.serve(theirs)
	c.want("get @a", "absent")
	c.want("put @a 3", "ok")
	second.serve(down)
	c.want("get @a", "3")
}

// The cluster at an address is replaced between a watch's poll and its stream.
func streamTellsClientItsCluster(f *fixture) {
	replacement := nodetest.Start(f.t, nil).URL
	f.connect(replacement).want("put @a new", "ok")
	before, after := forwardTo(f.url), forwardTo(replacement)
	first := f.movableAddress(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.Header.Get("Accept"), "text/event-stream") {
			after(w, r)
		} else {
			before(w, r)
		}
	})

	c := f.connect(first.url, replacement)
	c.want("watch @", "ok")
	c.want("next", "")
	c.want("next", "@a=new")

	first.serve(unavailable("no_leader", ""))
	c.want("get @a", "new")
}

// Nodes that predate the header ignore it, and don't report their origin.
func unknownOriginIsAccepted(f *fixture) {
	old := f.proxy(func(r *http.Request, _ string) action {
		r.Header.Del("If-Dengine-Origin")
		return forward
	})
	down := unavailable("no_leader", "")
	first, second := f.movableAddress(forwardTo(f.url)), f.movableAddress(forwardTo(old))
	c := f.connect(first.url, second.url)
	c.want("put @a 1", "ok")

	first.serve(down)
	c.want("get @a", "1")

	first.serve(forwardTo(f.url))
	second.serve(down)
	c.want("get @a", "1")
}
