package client_test

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"path/filepath"
	"strings"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
)

func singleValuesAreReadRaw(f *fixture) {
	c := f.connect(f.proxy(func(r *http.Request, _ string) action {
		if !r.URL.Query().Has("raw") {
			f.t.Errorf("the client sent %s %s, want a raw read", r.Method, r.URL)
		}
		return forward
	}))

	for _, key := range []string{"@a/b.json", "@a b", "@café", "@a=1&b"} {
		c.want("get "+escape(f.key(key)), "absent")
		for _, value := range []string{"", "\xff\x00\"\n"} {
			f.do(f.put(key, value))
			c.want("get "+escape(f.key(key)), escape(value))
		}
	}
}

// The proxy decodes and normalizes paths in every way that real ones are known to.
func getSurvivesRewrittenPaths(f *fixture) {
	c := f.connect(f.proxy(func(r *http.Request, _ string) action {
		p, _ := url.QueryUnescape(r.URL.Path)
		if i := strings.IndexAny(p, "?#;\x00"); i >= 0 {
			p = p[:i]
		}
		r.URL.Path, r.URL.RawPath = path.Clean(strings.ToValidUTF8(strings.ReplaceAll(p, `\`, "/"), "")), ""
		return forward
	}))

	f.do(f.put("@a/b", "wrong"))
	for _, key := range []string{
		"@a//b", "@a/./b", "@a/x/../b", "@a/b/", `@a\b`, "@a%2Fb", "@a/b?", "@a/b#", "@a/b;", "@a/b\x00", "@a/b\xff", "@a+b",
	} {
		f.do(f.put(key, "right"))
		c.want("get "+escape(f.key(key)), "right")
	}
}

func getSurvivesInterferingProxies(f *fixture) {
	target, _ := url.Parse(f.url)
	f.do(f.put("@a", "1"))

	for _, interfere := range []func(*http.Response){
		func(r *http.Response) { r.Header.Del("ETag") },
		func(r *http.Response) { r.Header.Del("Dengine-Index") },
		func(r *http.Response) {
			if r.Request.Method == http.MethodGet && r.StatusCode == http.StatusNotFound { // an error page
				r.StatusCode, r.Header, r.Body, r.ContentLength = http.StatusFound, http.Header{}, http.NoBody, 0
			}
		},
		func(r *http.Response) {
			if r.Request.Method == http.MethodGet { // as a firewall does with a path such as /kv/.env
				r.StatusCode, r.Header, r.Body, r.ContentLength = http.StatusForbidden, http.Header{}, http.NoBody, 0
			}
		},
	} {
		proxy := httputil.NewSingleHostReverseProxy(target)
		proxy.ModifyResponse = func(r *http.Response) error {
			interfere(r)
			return nil
		}
		server := httptest.NewServer(proxy)
		f.t.Cleanup(server.Close)

		c := f.connect(server.URL)
		c.want("get @a", "1")
		c.want("get @missing", "absent")
	}
}

func getSurvivesDroppedQuery(f *fixture) {
	f.do(f.put("@a", "1"))
	f.connect(f.proxy(func(r *http.Request, _ string) action {
		r.URL.RawQuery = ""
		return forward
	})).want("get @a", "1")
}

// In JSON, this value is larger than the limit on a response with several keys.
func largestValueIsReadAndListed(f *fixture) {
	ports := harness.FreePorts(f.t, 2)
	n, err := node.Open(node.Config{
		ID: "n1", DataDir: filepath.Join(f.t.TempDir(), "data"), KVAPI: true, MaxValueBytes: 16 << 20,
		InitialCluster: []node.Member{{ID: "n1", Raft: ports[0], HTTP: ports[1]}},
	}, nil)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { _ = n.Close() })

	db := clientFor(f.t, client.Config{URLs: ports[1:], Timeout: harness.WaitTimeout})
	if _, err := db.Put(f.t.Context(), "zeros", string(make([]byte, 12_000_000)), 0); err != nil {
		f.t.Fatal(err)
	}
	f.connect(ports[1]).want("count-zeros zeros", "12000000 12000000")
}
