package client_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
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

// alteringProxy starts a proxy that removes dengine's headers. Unless status is 0, it also replaces the
// response to each write.
func (f *fixture) alteringProxy(status int, body string) string {
	target, _ := url.Parse(f.url)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ModifyResponse = func(resp *http.Response) error {
		resp.Header.Del("Dengine-Index")
		resp.Header.Del("Dengine-Outcome")
		if status != 0 && isWrite(resp.Request) {
			resp.Body.Close()
			resp.Header.Del("Content-Length")
			resp.StatusCode, resp.Body = status, io.NopCloser(strings.NewReader(body))
		}
		return nil
	}
	server := httptest.NewServer(proxy)
	f.t.Cleanup(server.Close)
	return server.URL
}

func alteredResponseIsUnknownOutcome(f *fixture) {
	for _, tt := range []struct {
		status int
		body   string
	}{
		{200, "<html>"}, {200, "{}"}, {200, `{"results":[]}`}, {200, `{"results":[7]}`}, {200, `{"results":[{"value":"x"}]}`},
		{202, ""}, {204, ""}, {302, ""}, {304, ""}, {403, "<html>"}, {404, `{"error":"Not Found"}`}, {412, ""}, {499, ""},
	} {
		c := f.connect(f.alteringProxy(tt.status, tt.body))
		c.want("add @n 1", "outcome unknown")
		c.want("put @a 1", "outcome unknown")
	}
	f.connect(f.url).want("get @n", "13")
}

func proxyRefusalIsFinal(f *fixture) {
	stripped := f.connect(f.alteringProxy(0, ""))
	stripped.want("put-if @a 1 7", "condition failed")
	stripped.want("add @n 1", "1")

	f.connect(f.alteringProxy(http.StatusRequestEntityTooLarge, "<html>")).want("put @a 1", "rejected ")
}

func lockFailsOnAlteredResponse(f *fixture) {
	c := f.connect(f.alteringProxy(http.StatusOK, "<html>"))
	c.run(f.key("lock @a 3600 20"))
	if message := c.run("last-error"); !strings.Contains(message, "check the url") || strings.Contains(message, "unavailable") {
		f.t.Errorf("error = %q, want a hint to check the url, and no outage", message)
	}
	f.wantAbsent("locks/@a")
}

// A node would serve the empty cluster that the balancer refuses to.
func noFallbackAfterOtherCluster(f *fixture) {
	const refusing, restarting, serving = 0, 1, 2
	var state, refusals, nodeRequests atomic.Int32
	target, _ := url.Parse(f.url)
	cluster := httputil.NewSingleHostReverseProxy(target)
	balancer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch state.Load() {
		case refusing:
			refusals.Add(1)
			w.Header().Set("Dengine-Outcome", "not-applied")
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = io.WriteString(w, `{"error":"other_cluster"}`)
		case restarting:
			panic(http.ErrAbortHandler)
		case serving:
			cluster.ServeHTTP(w, r)
		}
	}))
	f.t.Cleanup(balancer.Close)
	node := f.proxy(func(*http.Request, string) action {
		nodeRequests.Add(1)
		return forward
	})

	f.do(f.put("@a", "1"))
	c := f.connectWith(client.Config{URLs: []string{balancer.URL, node}, Timeout: 2 * time.Second})
	c.want("get @a", "unavailable")
	state.Store(restarting)
	c.want("put @a 2", "outcome unknown")

	state.Store(refusing)
	before := refusals.Load()
	c.want("watch @", "ok")
	next := c.start("next")
	harness.Until(f.t, "the watch to retry", func() bool { return refusals.Load() > before+3 || nodeRequests.Load() > 0 })
	state.Store(serving)
	next("@a=1")
	if n := nodeRequests.Load(); n != 0 {
		f.t.Errorf("the node received %d requests, want none", n)
	}

	// Once the balancer has served a call, the client fails over again.
	state.Store(restarting)
	c.want("get @a", "1")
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
