package httpapi_test

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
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
