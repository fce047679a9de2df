package client_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/client"
)

// This file contains the scenarios with third-party proxies. TestScenarios runs them.

// interceptingProxy starts a proxy that forwards its first request to the cluster but discards the
// response and lets first respond instead. Later requests go to rest, or to the cluster if rest is
// nil. It returns the proxy's URL.
func (f *fixture) interceptingProxy(first, rest http.HandlerFunc) string {
	target, _ := url.Parse(f.url)
	cluster := httputil.NewSingleHostReverseProxy(target)
	if rest == nil {
		rest = cluster.ServeHTTP
	}

	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if requests.Add(1) > 1 {
			rest(w, r)
			return
		}
		cluster.ServeHTTP(httptest.NewRecorder(), r.WithContext(context.WithoutCancel(r.Context())))
		first(w, r)
	}))
	f.t.Cleanup(server.Close)
	return server.URL
}

// respondWith returns a handler that responds with status and none of dengine's headers.
func respondWith(status int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader(status)
	}
}

// proxyAnswersWithdrawal returns a scenario in which a proxy forwards a write and then responds to
// the client's half-close itself. The client must retry to learn the outcome.
func proxyAnswersWithdrawal(status int) func(*fixture) {
	return func(f *fixture) {
		proxy := f.interceptingProxy(func(w http.ResponseWriter, r *http.Request) {
			<-r.Context().Done()
			w.WriteHeader(status)
		}, nil)

		c := f.connectWith(client.Config{URLs: []string{proxy, proxy}, Timeout: 6 * time.Second})
		c.want("add @n 1", "1")
		c.want("get @n", "1")
	}
}

// A proxy's own response must not settle a write that is in doubt, even if the same status from
// dengine would.
func proxyCannotSettleWrite(f *fixture) {
	for _, status := range []int{http.StatusOK, http.StatusConflict, http.StatusPreconditionFailed} {
		proxy := f.interceptingProxy(respondWith(http.StatusBadGateway), respondWith(status))
		f.connect(proxy).want("add @n 1", "outcome unknown")
	}
}

// Some proxies reject %2F, so a wait encodes slashes only if a proxy might normalize the path.
func waitEscapesSlashesOnlyIfNeeded(f *fixture) {
	var sent atomic.Value
	c := f.connect(f.proxy(func(r *http.Request, _ string) action {
		sent.Store(r.URL.EscapedPath())
		return forward
	}))

	encodedPrefix := url.PathEscape(f.prefix)
	for key, want := range map[string]string{
		"locks/a.b": f.prefix + "locks/a.b",
		"a b/é?":    f.prefix + "a%20b/%C3%A9%3F",
		"a%2Fb":     f.prefix + "a%252Fb",
		"dir/":      f.prefix + "dir/",
		"a//b":      encodedPrefix + "a%2F%2Fb",
		"a/./b":     encodedPrefix + "a%2F%2E%2Fb",
		"a/..":      encodedPrefix + "a%2F%2E%2E",
	} {
		f.do(f.put("@"+key, "1"))
		c.want("wait @"+escape(key)+" 0", "1")
		if got := sent.Load(); got != "/kv/"+want {
			f.t.Errorf("request path for key %q = %s, want /kv/%s", key, got, want)
		}
	}
}
