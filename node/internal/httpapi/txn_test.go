package httpapi_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
)

func TestTransactionsWorkOverHTTP(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("a", "text")
	c.Write("jobs/1", "")
	first, err := strconv.ParseUint(strings.Trim(c.Do("GET", "/kv/a", "").Header.Get("ETag"), `"`), 10, 64)
	if err != nil {
		t.Fatal(err)
	}

	// In the table below, #n is replaced with the revision of the nth write.
	revisions := strings.NewReplacer(
		"#1", fmt.Sprint(first), "#3", fmt.Sprint(first+2), "#5", fmt.Sprint(first+4), "#7", fmt.Sprint(first+6))
	for _, tt := range []struct {
		body   string
		status int
		want   string // substring of the response body
	}{
		{`{"if":[{"key":"a","etag":"\"#1\""},{"key":"b","exists":false},{"key":"a","exists":true}],
		  "then":[{"put":"a","value":"x"},{"delete":"b"},{"add":"hits","by":-7},{"delete_prefix":"jobs/"},{"put_base64":"/w==","value_base64":"/w=="}]}`,
			200, `{"results":[{"etag":"\"#3\""},{},{"etag":"\"#5\"","value":"-7"},{"deleted":1},{"etag":"\"#7\""}]}`},
		{`{"if":[{"key":"a","etag":"#1"},{"key":"hits","exists":true},{"key":"b","exists":true}],"then":[{"delete":"a"}]}`,
			412, `"failed":[{"key":"a","etag":"\"#3\""},{"key":"b"}]}`},
		{`{"if":[{"key":"a","exists":true}]}`, 200, `{"results":[]}`},
		{`{"then":[{"delete":"hits"},{"add":"a","by":1}]}`, 409, `"not_a_number"`},
		{`{"then":[{"delete":"a"},{"put":"a","value":""}]}`, 400, "written twice"},
		{`{"then":[{"put":"a/x","value":""},{"delete_prefix":"a/"}]}`, 400, "written twice"},
		{`{"then":[{"put":"a"}]}`, 400, "each element"},
		{`{"then":[{"put":"a","delete":"b","value":""}]}`, 400, "each element"},
		{`{"then":[{"delete":"a","by":1}]}`, 400, "each element"},
		{`{"then":[{"put":"a","value":"","value_base64":""}]}`, 400, "each element"},
		{`{"then":[{"add":"a","by":1.5}]}`, 400, "64-bit integer"},
		{`{"then":[{"delete":""}]}`, 400, "empty"},
		{`{"then":[{"erase":"a"}]}`, 400, "unknown field"},
		{`{"if":[{"key":"a"}],"then":[{"delete":"a"}]}`, 400, "either"},
		{`{"if":[{"key":"a","etag":"x"}],"then":[{"delete":"a"}]}`, 400, "not the ETag"},
		{`{"else":[]}`, 400, "unknown field"},
		{`{}`, 400, "empty"},
		{fmt.Sprintf(`{"then":[{"put":"a","value":"%s"},{"put":"b","value":"%[1]s"}]}`, strings.Repeat("v", 600_000)),
			413, "max-value-bytes"},
	} {
		resp := c.Do("POST", "/kv/txn", revisions.Replace(tt.body), "Content-Type: application/json")
		desc := fmt.Sprintf("transaction %.200s", tt.body)
		wantStatus(t, desc, resp, tt.status)
		wantBodyContains(t, desc, resp, revisions.Replace(tt.want))
	}

	if got, want := getPage(c, "").keys(), "a hits \xff"; got != want {
		t.Errorf("keys = %q, want %q (only the first transaction should write)", got, want)
	}
}

func TestRetriedTxnIsDeduplicated(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	const add = `{"then":[{"add":"n","by":1}]}`

	for _, id := range [][]string{{"Idempotency-Key: k"}, {openSession(c), "Dengine-Sequence: 1"}} {
		first := c.Do("POST", "/kv/txn", add, id...)
		wantStatus(t, "first attempt with "+id[0], first, 200)

		retry := c.Do("POST", "/kv/txn", add, id...)
		wantBody(t, "retry with "+id[0], retry, first.Body)
		wantHeader(t, "retry with "+id[0], retry, "Idempotency-Replayed", "true")

		other := c.Do("POST", "/kv/txn", `{"then":[{"add":"n","by":2}]}`, id...)
		wantStatus(t, "different transaction with "+id[0], other, 422)
	}
}

func TestJSONValueIsStoredVerbatim(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	const document = `{"value": 1, "other": []}`
	c.Do("PUT", "/kv/a", document, "Content-Type: application/json")
	wantBody(t, "raw GET", c.Do("GET", "/kv/a?raw", ""), document)
}

func TestErrorsSuggestAFix(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("echoed", "5\n")

	// Store one more key than delete_prefix can remove.
	c.Write("dir/extra", "")
	puts := make([]string, 10_000)
	for i := range puts {
		puts[i] = fmt.Sprintf(`{"put":"dir/%d","value":""}`, i)
	}
	if resp := c.Do("POST", "/kv/txn", `{"then":[`+strings.Join(puts, ",")+`]}`); resp.Status != 200 {
		t.Fatalf("storing keys: status = %d, want 200", resp.Status)
	}

	for _, tt := range []struct{ method, path, body, want string }{
		{"POST", "/kv/txn", `{"then":[{"add":"echoed","by":1}]}`, "line break"},
		{"POST", "/kv/txn", `{"then":[{"delete_prefix":"dir/"}]}`, "in pages"},
		{"GET", "/kv/dir/?recurse", "", "/kv?prefix="},
		{"DELETE", "/kv/dir/?recurse=true", "", "delete_prefix"},
		{"DELETE", "/kv?prefix=dir/", "", "delete_prefix"},
		{"DELETE", "/kv/?prefix=dir/", "", "delete_prefix"},
		{"PUT", "/kv/a?ttl=7d", "", "168h"},
		{"POST", "/kv", `{"key":"a","value":"","ttl":30}`, "30s"},
		{"POST", "/kv/txn", `{"then":[{"put":"a","value":"","ttl":30}]}`, "30s"},
		{"POST", "/kv/batch", `{"writes":[{"idempotency_key":"k","put":"a","value":"","ttl":30}]}`, "30s"},
	} {
		if got := c.Do(tt.method, tt.path, tt.body).Body; !strings.Contains(got, tt.want) {
			t.Errorf("%s %s with body %s: response = %s, want it to contain %q", tt.method, tt.path, tt.body, got, tt.want)
		}
	}
}

// An empty prefix usually comes from an unset variable.
func TestEmptyPrefixDeletesEveryKeyOnlyInBase64(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	c.Write("a", "1")

	resp := c.Do("POST", "/kv/txn", `{"then":[{"delete_prefix":""}]}`)
	wantError(t, "transaction", resp, 400, "bad_request")
	wantBodyContains(t, "transaction", resp, "delete_prefix_base64")
	resp = c.Do("POST", "/kv/batch", `{"writes":[{"idempotency_key":"k","then":[{"delete_prefix":""}]}]}`)
	wantBodyContains(t, "batch", resp, `"status":400`)

	resp = c.Do("POST", "/kv/txn", `{"then":[{"delete_prefix_base64":""}]}`)
	wantBodyContains(t, "empty base64", resp, `{"deleted":1}`)
}
