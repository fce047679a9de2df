package client_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
)

// This file contains scenarios, which TestScenarios runs.

// overdueProxy shows every key that is read as another client's, with no time left. Writes reach the
// real keys.
func (f *fixture) overdueProxy() string {
	target, err := url.Parse(f.url)
	if err != nil {
		f.t.Fatal(err)
	}

	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ModifyResponse = func(resp *http.Response) error {
		if isWrite(resp.Request) {
			return nil
		}
		resp.Header.Del("Content-Length")
		defer resp.Body.Close()
		body := `{"items":[{"key":"a","found":true,"value":"dead","etag":"\"1\"","ttl":"0.0s"}]}`
		if resp.Header.Get("Content-Type") == kvbinary.MediaType {
			overdue := kvbinary.Item[string]{Key: "a", Value: "dead", ETag: 1, TTL: time.Millisecond}
			body = string(kvbinary.AppendItem((&kvbinary.Header{Items: 1}).Append(nil), overdue))
		}
		resp.Body = io.NopCloser(strings.NewReader(body))
		return nil
	}

	server := httptest.NewServer(proxy)
	f.t.Cleanup(server.Close)
	return server.URL
}

// Inside a burst of expiring keys, reads keep finding a key that a write would remove.
func overdueLockIsTaken(f *fixture) {
	f.connect(f.overdueProxy()).want("lock @a 3600 0", "ok")
	if f.get("locks/@a").ETag == 0 {
		f.t.Error("the client reported the lock as acquired, but its key does not exist")
	}
}

// The put fails if the key is not quite due, or if the cluster has not been upgraded.
func overdueLockIsTriedOnlyOnce(f *fixture) {
	f.do(f.put("locks/@a", "held"))
	f.connect(f.overdueProxy()).want("lock @a 3600 0", "lock held")
}
