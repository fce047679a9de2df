package client_test

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/test/harness"
)

// sentWrite is a write recorded by a proxy.
type sentWrite struct{ key, body string }

// sendTo sends the write to url and returns the status, or 0 if the request fails.
func (w sentWrite) sendTo(t *testing.T, url string) int {
	t.Helper()
	req, _ := http.NewRequest(http.MethodPost, url+"/kv/txn", strings.NewReader(w.body))
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Idempotency-Key", w.key)

	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}

// recordingProxy starts a proxy and returns its URL, along with a function that lists the writes it
// has seen.
func recordingProxy(f *fixture) (url string, writes func() []sentWrite) {
	var mu sync.Mutex
	var seen []sentWrite
	url = f.proxy(func(r *http.Request, body string) action {
		mu.Lock()
		defer mu.Unlock()
		if key := r.Header.Get("Idempotency-Key"); key != "" {
			seen = append(seen, sentWrite{key, body})
		}
		return forward
	})

	return url, func() []sentWrite {
		mu.Lock()
		defer mu.Unlock()
		return seen
	}
}

// Sequential writes should use few deduplication records, and delayed duplicates must have no
// effect.
func writesReuseSeries(f *fixture) {
	const count = 100
	url, writes := recordingProxy(f)
	c := f.connect(url)
	for i := 1; i <= count; i++ {
		c.want("add @n 1", fmt.Sprint(i))
	}

	records := map[string]bool{}
	for _, w := range writes() {
		rest, _ := strings.CutPrefix(w.key, "dengine-series:")
		id, _, _ := strings.Cut(rest, ":")
		records[id] = true
		if status := w.sendTo(f.t, f.url); status != http.StatusOK && status != http.StatusUnprocessableEntity {
			f.t.Errorf("resending an old write returned status %d, want 200 or 422", status)
		}
	}

	c.want("get @n", fmt.Sprint(count))
	if len(records) != 1 {
		f.t.Errorf("%d writes used %d deduplication records, want 1", count, len(records))
	}
}

// The cluster stores quota rejections, so they are final even if an earlier attempt was lost.
func quotaRejectionSettlesWrite(f *fixture) {
	ports := harness.FreePorts(f.t, 2)
	n, err := node.Open(node.Config{
		ID: "n1", DataDir: filepath.Join(f.t.TempDir(), "data"), KVAPI: true, MaxDataBytes: 1,
		InitialCluster: []node.Member{{ID: "n1", Raft: ports[0], HTTP: ports[1]}},
	}, nil)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { _ = n.Close() })
	f.url = "http://" + ports[1]

	harness.Until(f.t, "the node to enforce the quota and reject out-of-order writes", func() bool {
		series := "dengine-series:" + rand.Text()
		const body = `{"then":[{"put":"a","value":"1"},{"add":"n","by":1}]}`
		full := sentWrite{series + ":2", body}.sendTo(f.t, f.url) == http.StatusInsufficientStorage
		return full && sentWrite{series + ":1", body}.sendTo(f.t, f.url) == http.StatusUnprocessableEntity
	})

	for _, loss := range []action{dropRequest, dropResponse} {
		f.connect(f.proxy(firstThen(loss, forward))).want("put @b 1", "rejected quota_exceeded")
	}
}

// When a forked child sends the same writes as its parent, they must not be mistaken for retries.
func forkedWritesAreNotDeduplicated(f *fixture) {
	c := f.connect(f.url)
	c.want("add @n 1", "1")
	c.want("add-after-fork @n 20", "ok")
	c.want("get @n", "41")
}
