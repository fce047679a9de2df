package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
)

func TestErrorsQuoteLittleOfTheRequest(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	check := func(method, path, body, header string) {
		t.Helper()
		resp := c.Do(method,
			strings.ReplaceAll(path, "JUNK", strings.Repeat("%7f", 4000)),
			strings.ReplaceAll(body, "JUNK", strings.Repeat("\x7f", 100_000)),
			strings.ReplaceAll(header, "JUNK", strings.Repeat("x", 12_000)))
		if !strings.Contains(resp.Body, `"error"`) || len(resp.Body) > 1500 {
			t.Errorf("%s %s %s %s: got %d bytes, want a short error: %.200s", method, path, body, header, len(resp.Body), resp.Body)
		}
	}

	const none = "Accept: */*"
	for _, query := range []string{
		"JUNK", "limit=JUNK", "prefix=JUNK&start=a", "prefix=a&end=JUNK", "start=JUNK&end=a", "cursor=JUNK", "since=JUNK",
		"wait=JUNK", "consistency=JUNK", "max_staleness=JUNK", "count=JUNK",
	} {
		check("GET", "/kv?"+query, "", none)
	}
	check("GET", "/kv/a?wait=1s&queue=JUNK", "", none)
	check("PUT", "/kv/a?ttl=JUNK", "", none)

	for _, header := range []string{"Dengine-JUNK: 1", "Dengine-Min-Index: JUNK", "Dengine-Consistency: JUNK", "Host: JUNK"} {
		check("GET", "/kv/a", "", header)
	}
	for _, header := range []string{"If-Match: JUNK", "Idempotency-Key: dengine-series:JUNK", "Dengine-Session: JUNK"} {
		check("PUT", "/kv/a", "", header)
	}

	for _, fields := range []string{
		`"JUNK":1`, `"if":[{"key":"a","etag":"JUNK"}]`, `"if":[{"JUNK":1}]`, `"then":[{"touch":"a","ttl":"JUNK"}]`,
		`"then":[{"add":"a","by":JUNK}]`, `"then":[{"delete":"JUNK"},{"delete":"JUNK"}]`, `"then":[{"delete_base64":"JUNK"}]`,
	} {
		check("POST", "/kv/txn", "{"+fields+"}", none)
		check("POST", "/kv/batch", `{"writes":[{"idempotency_key":"k",`+fields+"}]}", none)
	}
	check("POST", "/kv", `{"key":"a","value":"","ttl":"JUNK"}`, none)
	check("POST", "/kv/get", `{"JUNK":[]}`, none)
}

// JSON makes these values six times as large, which exceeds the limit for reading several keys.
func TestLargestValueCanBeReadInEveryWay(t *testing.T) {
	t.Parallel()
	const size = 11 << 20
	c := clustertest.StartSingleWithClient(t, func(cfg *engine.Config) { cfg.MaxValueBytes = size })
	c.Write("a", string(make([]byte, size)))

	for _, r := range [][3]string{{"GET", "/kv"}, {"GET", "/kv?since="}, {"POST", "/kv/get", `{"keys":["a"]}`}} {
		resp := c.Do(r[0], r[1], r[2])
		wantStatus(t, r[1], resp, 200)
		if got := strings.Count(resp.Body, `\u0000`); got != size {
			t.Errorf("%s: got %d bytes of the value, want %d", r[1], got, size)
		}
	}
}

func TestNodeWithLittleMemoryCanListEverything(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t, func(cfg *engine.Config) { cfg.MemoryBytes = 128 << 20 })
	const keys = 8
	for i := range keys {
		c.Write(fmt.Sprint(i), string(make([]byte, 500_000)))
	}

	for _, parameter := range []string{"cursor", "since"} {
		var page struct {
			Items         []struct{}
			Cursor, Since string
		}
		for listed := 0; listed < keys; listed += len(page.Items) {
			decodeOK(t, c.Do("GET", "/kv?"+parameter+"="+page.Cursor+page.Since, ""), &page)
			if len(page.Items) == 0 {
				t.Fatalf("with %s: got %d keys, want %d", parameter, listed, keys)
			}
		}
	}
}

func TestValueCanBeReadAfterLimitIsLowered(t *testing.T) {
	t.Parallel()
	var dir string
	c := clustertest.StartSingleWithClient(t, func(cfg *engine.Config) {
		cfg.MaxValueBytes = 3 << 20
		dir = cfg.DataDir
	})
	c.Write("a", string(make([]byte, 3<<20)))
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}

	c = clustertest.StartSingleWithClient(t, func(cfg *engine.Config) {
		cfg.MemoryBytes = 128 << 20
		cfg.DataDir = dir
	})
	for _, path := range []string{"/kv/a", "/kv"} {
		wantStatus(t, path, c.Do("GET", path, ""), 200)
	}
}
