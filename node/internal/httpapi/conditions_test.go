package httpapi_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
)

func TestMissingKeyHasETagZero(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	wantHeader(t, "GET", c.Do("GET", "/kv/seat", ""), "ETag", `"0"`)
	wantHeader(t, "HEAD", c.Do("HEAD", "/kv/seat", ""), "ETag", `"0"`)
	wantHeader(t, "poll", c.Do("GET", "/kv/seat?wait=1ms", ""), "ETag", `"0"`)
	wantHeader(t, "failed write", c.Do("PUT", "/kv/seat", "v", "If-Match: *"), "ETag", `"0"`)
	wantHeader(t, "unknown path", c.Do("GET", "/seat", ""), "ETag", "")
}

func TestOnlyLiteralZeroMeansAbsent(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	for i, tt := range []struct {
		header              string
		ifAbsent, ifPresent int
	}{
		{`If-Match: "0"`, 200, 412},
		{`If-Match: "zz", "0"`, 200, 412},
		{`If-Match: W/"0"`, 412, 412},
		{`If-Match: W/"7"`, 412, 412},
		{`If-Match: "00"`, 412, 412},
		{`If-Match: ""`, 412, 412},
		{`If-Match: "0", "7"`, 400, 400},
		{`If-None-Match: "0"`, 412, 200},
		{`If-None-Match: W/"0"`, 200, 200},
		{`If-None-Match: "zz"`, 200, 200},
		{`If-None-Match: "7", "0"`, 400, 400},
	} {
		path := fmt.Sprint("/kv/", i)
		wantStatus(t, tt.header+" for a missing key", c.Do("PUT", path, "v", tt.header), tt.ifAbsent)
		wantStatus(t, "put", c.Do("PUT", path, "v"), 200)
		wantStatus(t, tt.header+" for an existing key", c.Do("PUT", path, "v", tt.header), tt.ifPresent)
	}

	const txn = `{"if":[{"key":"seat","etag":"\"0\""}],"then":[{"put":"seat","value":"ada"}]}`
	wantStatus(t, "first transaction", c.Do("POST", "/kv/txn", txn), 200)
	wantStatus(t, "second transaction", c.Do("POST", "/kv/txn", txn), 412)
	wantStatus(t, "read", c.Do("GET", "/kv/seat", "", `If-Match: "0", "7"`), 412)
}

func TestPollWithETagZeroWaitsForKey(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	const absent, wait = `If-None-Match: "0"`, 200 * time.Millisecond

	start := time.Now()
	wantStatus(t, "poll for a missing key", c.Do("GET", "/kv/a?wait="+wait.String(), "", absent), 404)
	if took := time.Since(start); took < wait {
		t.Errorf("the poll returned after %v, want it to wait for %v", took, wait)
	}
	wantStatus(t, "queue", c.Do("GET", "/kv/a?wait=1s&queue=20ms", "", absent), 400)

	wantStatus(t, "put", c.Do("PUT", "/kv/a", "v"), 200)
	wantStatus(t, "poll for an existing key", c.Do("GET", "/kv/a?wait=25s", "", absent), 200)
}
