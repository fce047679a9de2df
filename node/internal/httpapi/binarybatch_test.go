package httpapi_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/httpapi"
	"github.com/google/go-cmp/cmp"
)

const sendsBinary = "Content-Type: " + kvbinary.MediaType

func binaryPuts(keys ...string) string {
	var writes []kvbinary.Write[string]
	for _, key := range keys {
		writes = append(writes, kvbinary.Write[string]{IdempotencyKey: key, Ops: []kvbinary.Op[string]{{Kind: kvbinary.Put, Key: key, Value: "v"}}})
	}
	return string(kvbinary.AppendWrites(nil, writes))
}

func TestMalformedBinaryBatchWritesNothing(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	valid := binaryPuts("a", "b")

	for name, tt := range map[string]struct {
		body   string
		status int
	}{
		"truncated": {valid[:len(valid)-1], 400},
		"padded":    {valid + "\n", 400},
		"JSON":      {batchBody(`"put":"a","value":"v"`), 400},
		"no writes": {binaryPuts(), 400},
		"too many":  {binaryPuts(strings.Split(strings.Repeat("a", 1001), "")...), 413},
	} {
		resp := c.Do("POST", "/kv/batch", tt.body, sendsBinary)
		wantStatus(t, name, resp, tt.status)
		wantHeader(t, name, resp, "Dengine-Outcome", "not-applied")
	}
	wantStatus(t, "GET after the batches", c.Do("GET", "/kv/a", ""), 404)
}

type binaryOp = kvbinary.Op[string]

func binaryTxn(idempotencyKey string, ops ...binaryOp) kvbinary.Write[string] {
	return kvbinary.Write[string]{IdempotencyKey: idempotencyKey, IsTxn: true, Ops: ops}
}

func TestBinaryBatchIsLimitedAsAWhole(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)

	for name, ops := range map[string][]binaryOp{
		"bytes":      {{Kind: kvbinary.Put, Key: "a", Value: strings.Repeat("x", 600_000)}},
		"operations": slices.Repeat([]binaryOp{{Kind: kvbinary.If, Key: "a"}}, httpapi.MaxTxnElements/2+1),
	} {
		body := kvbinary.AppendWrites(nil, []kvbinary.Write[string]{binaryTxn("1", ops...), binaryTxn("2", ops...)})
		wantStatus(t, "too many "+name, c.Do("POST", "/kv/batch", string(body), sendsBinary), 413)
	}
}

func TestBinaryBatchChecksPermissionsOfEachWrite(t *testing.T) {
	t.Parallel()
	c, secrets := startWithTokens(t, "app read:r/ write:w/", "reader read:")
	put := func(key string) binaryOp { return binaryOp{Kind: kvbinary.Put, Key: key} }
	writes := []kvbinary.Write[string]{
		{IdempotencyKey: "allowed-put", Ops: []binaryOp{put("w/put")}},
		{IdempotencyKey: "put", Ops: []binaryOp{put("r/a")}},
		{IdempotencyKey: "delete", Ops: []binaryOp{{Kind: kvbinary.Delete, Key: "r/a"}}},
		binaryTxn("condition", binaryOp{Kind: kvbinary.If, Key: "w/a"}, put("w/a")),
		binaryTxn("second-put", put("w/a"), put("r/a")),
		binaryTxn("add", binaryOp{Kind: kvbinary.Add, Key: "w/a", By: 1}), // its result reveals the value
		binaryTxn("touch", binaryOp{Kind: kvbinary.Touch, Key: "r/a", TTL: time.Hour}),
		binaryTxn("wider-prefix", binaryOp{Kind: kvbinary.DeletePrefix, Key: "w"}),
		binaryTxn("delete-all", binaryOp{Kind: kvbinary.DeleteAll}),
		binaryTxn("allowed-txn", binaryOp{Kind: kvbinary.If, Key: "r/a"}, put("w/txn")),
	}

	resp := c.Do("POST", "/kv/batch", string(kvbinary.AppendWrites(nil, writes)), sendsBinary, "Authorization: Bearer "+secrets[0])
	results, err := kvbinary.ParseResults([]byte(resp.Body), len(writes))
	if err != nil {
		t.Fatalf("parse %q: %v", resp.Body, err)
	}
	for i, w := range writes {
		want := 403
		if strings.HasPrefix(w.IdempotencyKey, "allowed") {
			want = 200
		}
		if results[i].Status != want {
			t.Errorf("%s: status = %d, want %d", w.IdempotencyKey, results[i].Status, want)
		}
	}

	var stored jsonPage
	decodeOK(t, c.Do("GET", "/kv", "", "Authorization: Bearer "+secrets[1]), &stored)
	if got, want := stored.keys(), "w/put w/txn"; got != want {
		t.Errorf("stored keys = %q, want %q", got, want)
	}
}

func TestBinaryReadChecksPermissions(t *testing.T) {
	t.Parallel()
	file, _ := clustertest.TokensFile(t, "- - read:public/ write:")
	c := clustertest.StartSingleWithClient(t, func(cfg *engine.Config) { cfg.Tokens = file })
	wantStatus(t, "batch", c.Do("POST", "/kv/batch", binaryPuts("public/a", "secret"), sendsBinary), 200)
	keys := string(kvbinary.AppendKeys(nil, []string{"secret", "public/a", "", "public/a", "public/missing"}))

	var got []string
	resp := c.Do("POST", "/kv/get?partial", keys, sendsBinary)
	if _, err := kvbinary.ReadPage(strings.NewReader(resp.Body), func(it kvbinary.Item[string]) { got = append(got, it.Key+"="+it.Value) }); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]string{"public/missing=", "public/a=v"}, got); diff != "" {
		t.Errorf("items of a partial read (-want +got):\n%s", diff)
	}
	wantStatus(t, "whole read", c.Do("POST", "/kv/get", keys, sendsBinary), 401)
}
