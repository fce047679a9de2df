package openapi

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/test/harness"
)

const maxValueBytes = 256 << 10

// One plain request for each operation, by kind.
var (
	keyReads  = []request{req("GET /kv/a", ""), req("HEAD /kv/a", "")}
	listReads = []request{req("GET /kv?prefix=a", ""), req("HEAD /kv?prefix=a", "")}
	getMany   = req("POST /kv/get", `{"keys":["a"]}`)
	keyWrites = []request{req("DELETE /kv/a", ""), req("PUT /kv/a", "1"), req("POST /kv", `{"key":"a","value":"2"}`)}
	txn       = req("POST /kv/txn", `{"then":[{"put":"a","value":"1"}]}`)
	batch     = req("POST /kv/batch", `{"writes":[{"idempotency_key":"plain","put":"a","value":"1"}]}`)

	reads         = slices.Concat(keyReads, listReads, []request{getMany})
	writes        = slices.Concat(keyWrites, []request{txn})
	allOperations = slices.Concat(reads, writes, []request{batch})
)

// Every operation, parameter and status in the description must occur in real traffic, and that
// traffic must match the description.
func TestTrafficMatchesDescription(t *testing.T) {
	t.Parallel()
	line, powerless, err := access.New("powerless", "read:elsewhere/")
	if err != nil {
		t.Fatal(err)
	}
	tokens := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(tokens, []byte(line+"\n- - read: write:\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	cluster := harness.Start(t, harness.Options{
		Nodes:    1,
		NodeArgs: []string{"--tokens", tokens, "--max-value-bytes", fmt.Sprint(maxValueBytes), "--max-data-bytes", "1MiB"},
		LBArgs:   []string{"--tokens", tokens},
	})
	c := newChecker(t, "")
	for _, c.addr = range []string{cluster.Nodes[0].HTTP, cluster.Frontend} {
		c.valid(200, req("POST /kv/txn", `{"then":[{"delete_prefix_base64":""}]}`))
		checkWrites(c)
		checkTransactions(c)
		checkBatches(c)
		checkReads(c)
		checkLists(c)
		checkMalformedRequests(c)
		checkRules(c)
		checkTokens(c, powerless)
		checkSizeLimits(c)
	}

	// Only now shorten the balancer's patience, which a busy machine could otherwise exhaust.
	cluster.LB.Kill()
	cluster.Nodes[0].Kill()
	cluster.LB.StartWith("--hold-timeout", "10ms")
	harness.WaitForPort(t, "the balancer", cluster.Frontend)
	for _, r := range allOperations {
		c.valid(503, r)
	}

	c.checkCoverage()
}

// query returns a copy of r that has more query parameters.
func (r request) query(parameters string) request {
	if strings.Contains(r.line, "?") {
		return request{r.line + "&" + parameters, r.body, r.headers}
	}
	return request{r.line + "?" + parameters, r.body, r.headers}
}

func checkWrites(c *checker) {
	for _, r := range keyWrites {
		etag := c.valid(200, req("PUT /kv/a", "")).Header.Get("ETag")
		c.valid(412, r.with("If-None-Match: *"))
		c.valid(412, r.with(`If-Match: "1", W/"2"`))
		c.valid(200, r.with("If-Match: "+etag))
	}
	for i, r := range writes {
		key := fmt.Sprintf("Idempotency-Key: %s-%d", c.addr, i)
		c.valid(200, r.with(key))
		c.valid(200, r.with(key))
		c.valid(422, writes[(i+1)%len(writes)].with(key))
	}

	c.valid(200, req("PUT /kv/txn", "an ordinary key"))
	c.valid(200, req("PUT /kv/a/%FF?ttl=1h30m", "\xff"))
	c.valid(200, req("POST /kv", `{"key":"a/binary","value_base64":"/w==","ttl":"1h"}`))
}

func checkTransactions(c *checker) {
	etag := c.valid(200, req("PUT /kv/t/text", "text")).Header.Get("ETag")
	c.valid(200, req("POST /kv/txn", fmt.Sprintf(`{
		"if":[{"key":"t/text","etag":%q}, {"key_base64":"/w==","exists":false}],
		"then":[
			{"delete_prefix":"t/old/"}, {"delete_prefix_base64":"/g=="},
			{"put":"t/1","value":"","ttl":"1h"}, {"put_base64":"dC8y","value_base64":"/w=="},
			{"delete":"t/3"}, {"delete_base64":"dC80"},
			{"add":"t/5","by":-1,"ttl":"1h"}, {"add_base64":"dC82","by":1},
			{"touch":"t/text","ttl":"1h"}, {"touch_base64":"YQ==","ttl":"1h"}]}`, etag)))

	for range 2 { // the second responses are replays
		c.valid(412, req("POST /kv/txn", `{"if":[{"key":"t/text","exists":false},{"key_base64":"/w==","etag":"1"}]}`,
			"Idempotency-Key: check-"+c.addr))
		c.valid(409, req("POST /kv/txn", `{"then":[{"add":"t/text","by":1}]}`, "Idempotency-Key: add-"+c.addr))
	}
}

func checkBatches(c *checker) {
	r := req("POST /kv/batch", strings.ReplaceAll(`{"writes":[
		{"idempotency_key":"ID1","put":"b/1","value":"x","ttl":"1h"},
		{"idempotency_key":"ID2","put_base64":"Yi8y","value_base64":"/w=="},
		{"idempotency_key":"ID3","delete":"b/3"},
		{"idempotency_key":"ID4","delete_base64":"Yi80"},
		{"idempotency_key":"ID5","then":[{"add":"b/5","by":1}]},
		{"idempotency_key":"ID6","if":[{"key":"b/6","exists":true}]}]}`, "ID", c.addr))
	c.valid(200, r)
	c.valid(200, r.query("failfast=true"))
	c.valid(200, req("POST /kv/batch", `{"writes":[{"idempotency_key":"`+c.addr+`1","delete":"reused"}]}`))
}

func checkReads(c *checker) {
	for _, r := range reads {
		index := c.valid(200, r).Header.Get("Dengine-Index")
		c.valid(200, r.query("consistency=eventual&max_staleness=1m"))
		c.valid(200, r.with("Dengine-Consistency: eventual", "Dengine-Max-Staleness: 1m", "Dengine-Min-Index: "+index))
		c.valid(200, r.query("consistency=lease").with("Dengine-Consistency: linearizable"))
	}
	for _, r := range slices.Concat(keyReads, listReads) {
		etag := c.valid(200, r).Header.Get("ETag")
		c.valid(200, r.with("If-Match: "+etag))
		c.valid(412, r.with(`If-Match: "1"`))
		c.valid(304, r.query("wait=1ms").with("If-None-Match: "+etag))
	}
	for _, r := range keyReads {
		c.valid(200, r.query("raw"))
		c.valid(200, r.query("raw=true"))
		c.valid(200, r.with("Accept: application/octet-stream"))
		c.valid(200, r.query("wait=1ms&queue=20ms").with(`If-None-Match: "1"`))
		c.valid(404, req(r.line+"/missing", ""))
	}

	c.valid(200, req("GET /kv/a%2Fbinary", ""))
	c.valid(200, req("POST /kv/get?partial=true", `{"keys":["a/binary","missing"],"keys_base64":["YS//"]}`))
}

func checkLists(c *checker) {
	var page struct{ Cursor, Since string }
	for _, query := range []string{"limit=1", "since="} {
		resp := c.valid(200, listReads[0].query(query))
		if err := json.Unmarshal([]byte(resp.Body), &page); err != nil {
			c.t.Fatal(err)
		}
	}
	c.valid(200, req("DELETE /kv/a/binary", ""))

	for _, r := range listReads {
		c.valid(200, r.query("cursor="+page.Cursor))
		c.valid(200, r.query("start=a&end=az&limit=1000&reverse=true&keys_only=true"))
		c.valid(200, r.query("count=true"))
		c.valid(200, r.query("reverse=false&keys_only=false&count=false&since="))
		c.valid(200, r.query("wait=1s&since="+page.Since))
		c.valid(410, r.query("since=unknown"))
		c.valid(400, r.query("count&reverse"))
	}
}

func checkMalformedRequests(c *checker) {
	for _, r := range reads {
		c.invalid(400, r.query("consistency=strong"))
		c.invalid(400, r.with("Dengine-Min-Index: -1"))
	}
	for _, r := range writes {
		c.invalid(400, r.with("Idempotency-Key: "+strings.Repeat("k", 256)))
	}
	for _, query := range []string{"limit=0", "limit=1001", "reverse=no", "wait=5", "max_staleness=0ms"} {
		c.invalid(400, listReads[0].query(query))
	}
	c.invalid(400, req("PUT /kv/a", "", "If-Match: 49"))

	for _, path := range []string{"/kv", "/kv/get", "/kv/txn", "/kv/batch"} {
		c.invalid(400, req("POST "+path, `{"unknown":1}`))
		c.invalid(415, req("POST "+path, `{}`, "Content-Type: text/plain"))
	}
	for _, fields := range []string{`"value":1`, `"value":"","ttl":30`} {
		c.invalid(400, req("POST /kv", `{"key":"a",`+fields+`}`))
	}
}

// The description states these rules only in words, so it is up to the server to enforce them.
func checkRules(c *checker) {
	c.valid(400, req("POST /kv/get", `{}`))
	c.valid(400, req("POST /kv/txn", `{}`))
	for _, fields := range []string{`"ttl":"1h"`, `"value_base64":"/w"`, `"value":"","value_base64":""`} {
		c.valid(400, req("POST /kv", `{"key":"a",`+fields+`}`))
	}
	for _, operation := range []string{
		`{}`, `{"put":"a"}`, `{"add":"a"}`, `{"touch":"a"}`, `{"delete":"a","ttl":"1h"}`, `{"delete":""}`, `{"delete":"a","delete_prefix":"b"}`,
	} {
		c.valid(400, req("POST /kv/txn", `{"then":[`+operation+`]}`))
	}
	c.valid(400, req("POST /kv/txn", `{"if":[{"key":"a"}]}`))
}

func checkTokens(c *checker, powerless string) {
	for _, r := range allOperations {
		c.valid(401, r.with("Authorization: Bearer dng_unknown"))
	}
	for _, r := range slices.Concat(reads, writes) {
		c.valid(403, r.with("Authorization: Bearer "+powerless))
	}
	c.valid(200, batch.with("Authorization: Bearer "+powerless))
}

func checkSizeLimits(c *checker) {
	key := strings.Repeat("k", 4097)
	for _, line := range []string{"GET /kv/", "PUT /kv/", "DELETE /kv/", "GET /kv?prefix="} {
		c.invalid(413, req(line+key, ""))
	}
	c.invalid(413, req("POST /kv", `{"key":"`+key+`","value":""}`))
	c.invalid(413, req("POST /kv/get", `{"keys":["`+key+`"]}`))
	c.invalid(413, req("POST /kv/txn", `{"if":[{"key":"`+key+`","exists":true}]}`))

	const write = `{"idempotency_key":"k","delete":"a"}`
	c.invalid(413, req("POST /kv/batch", `{"writes":[`+strings.Repeat(write+",", 1000)+write+`]}`))

	value := strings.Repeat("v", maxValueBytes)
	for i := range 3 { // a fourth would exceed the quota
		c.valid(200, req(fmt.Sprint("PUT /kv/large/", i), value))
	}
	c.valid(507, req("PUT /kv/more", value))
	c.valid(507, req("POST /kv", `{"key":"more","value":"`+value+`"}`))
	c.valid(507, req("POST /kv/txn", `{"then":[{"put":"more","value":"`+value+`"}]}`))
}
