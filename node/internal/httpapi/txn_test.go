package httpapi

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
)

func TestTxn(t *testing.T) {
	t.Parallel()
	c := serving(t)
	c.write("a", "text")
	c.write("jobs/1", "")
	for _, s := range []struct {
		body   string
		status int
		want   string // part of the response
	}{
		{`{"if":[{"key":"a","etag":"\"1\""},{"key":"b","exists":false},{"key":"a","exists":true}],
		  "then":[{"put":"a","value":"x"},{"delete":"b"},{"add":"hits","by":-7},{"delete_prefix":"jobs/"},{"put_base64":"/w==","value_base64":"/w=="}]}`,
			200, `{"results":[{"etag":"\"3\""},{},{"etag":"\"5\"","value":"-7"},{"deleted":1},{"etag":"\"7\""}]}`},
		{`{"if":[{"key":"a","etag":"1"},{"key":"hits","exists":true},{"key":"b","exists":true}],"then":[{"delete":"a"}]}`,
			412, `"failed":[{"key":"a","etag":"\"3\""},{"key":"b"}]}`},
		{`{"if":[{"key":"a","exists":true}]}`, 200, `{"results":[]}`},
		{`{"then":[{"delete":"hits"},{"add":"a","by":1}]}`, 409, `"not_a_number"`},
		{`{"then":[{"delete":"a"},{"put":"a","value":""}]}`, 400, "written twice"},
		{`{"then":[{"put":"a/x","value":""},{"delete_prefix":"a/"}]}`, 400, "written twice"},
		{`{"then":[{"put":"a"}]}`, 400, "each element"},
		{`{"then":[{"put":"a","delete":"b","value":""}]}`, 400, "each element"},
		{`{"then":[{"delete":"a","by":1}]}`, 400, "each element"},
		{`{"then":[{"put":"a","value":"","value_base64":""}]}`, 400, "each element"},
		{`{"then":[{"add":"a","by":1.5}]}`, 400, "whole number"},
		{`{"then":[{"delete":""}]}`, 400, "empty"},
		{`{"then":[{"erase":"a"}]}`, 400, "unknown field"},
		{`{"if":[{"key":"a"}],"then":[{"delete":"a"}]}`, 400, "either"},
		{`{"if":[{"key":"a","etag":"x"}],"then":[{"delete":"a"}]}`, 400, "not the ETag"},
		{`{"else":[]}`, 400, "unknown field"},
		{`{}`, 400, "empty"},
		{fmt.Sprintf(`{"then":[{"put":"a","value":"%s"},{"put":"b","value":"%[1]s"}]}`, strings.Repeat("v", 600_000)), 413, "max-value-bytes"},
	} {
		a := c.do("POST", "/kv/txn", s.body, "Content-Type: application/json")
		if a.Status != s.status || !strings.Contains(a.Body, s.want) {
			t.Errorf("%.200s: got %d %s, want %d with %s", s.body, a.Status, a.Body, s.status, s.want)
		}
	}
	if got := c.page("").keys(); got != "a hits \xff" {
		t.Errorf("keys = %q, want only those of the first transaction", got)
	}
}

func TestTxnWithDedupID(t *testing.T) {
	t.Parallel()
	c := serving(t)
	const add = `{"then":[{"add":"n","by":1}]}`
	for _, id := range [][]string{{"Idempotency-Key: k"}, {c.openSession(), "Dengine-Sequence: 1"}} {
		first := c.do("POST", "/kv/txn", add, id...)
		again := c.do("POST", "/kv/txn", add, id...)
		if first.Status != 200 || again.Body != first.Body || again.Header.Get("Idempotency-Replayed") != "true" {
			t.Errorf("%s: got %+v, and then %+v, want the same response", id, first, again)
		}
		if a := c.do("POST", "/kv/txn", `{"then":[{"add":"n","by":2}]}`, id...); a.Status != 422 {
			t.Errorf("%s: another transaction got %+v, want 422", id, a)
		}
	}
}

// A document is stored as it is.
func TestRawJSON(t *testing.T) {
	t.Parallel()
	c := serving(t)
	const document = `{"value": 1, "other": []}`
	c.do("PUT", "/kv/a", document, "Content-Type: application/json")
	if a := c.do("GET", "/kv/a?raw", ""); a.Body != document {
		t.Errorf("got %+v, want %s", a, document)
	}
}

// A transaction that is accepted is JSON, and its command survives the log.
func FuzzTxn(f *testing.F) {
	f.Add([]byte(`{"if":[{"key":"a","etag":"\"1\""},{"key_base64":"/w==","exists":false}],"then":[{"put":"a","value":"x"},{"add":"n","by":-1},{"delete_prefix":""}]}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		token, _ := (*access.Tokens)(nil).Find(nil)
		r := request{token: token}
		txn, err := r.decodeTxn(body)
		if err != nil || len(txn.Checks) > kv.MaxTxnKeys || len(txn.Changes) > kv.MaxTxnKeys {
			return
		}
		c, err := kv.DecodeWrite(kv.AppendCommand(nil, &kv.Command{Op: kv.OpTxn, Txn: txn}))
		if err != nil || !json.Valid(body) {
			t.Fatalf("%q was accepted, want only valid JSON whose command decodes (error: %v)", body, err)
		}
		res := new(kv.Machine).Apply(1, 1, &kv.Entry{Commands: []kv.Command{c}}, nil)[0]
		if res.Status > kv.StatusPrecondition {
			return
		}
		if _, out := txnResponse(txn, &engine.Result{Failed: res.Status != kv.StatusOK, Response: res.Response}); !json.Valid(out) {
			t.Errorf("%q: got the response %q, want valid JSON", body, out)
		}
	})
}
