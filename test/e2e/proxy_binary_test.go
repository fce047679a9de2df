package e2e

import (
	"net/http"
	"strings"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
	"github.com/dengine/dengine/test/harness"
)

// checkBinaryFormPasses verifies that the proxy passes the Go client's largest batches unchanged.
func checkBinaryFormPasses(c *harness.Cluster, frontend string) {
	c.T.Helper()
	const contentType = "Content-Type: " + kvbinary.MediaType
	value := strings.Repeat("\x00\xff\r\n", 27_000)

	put := kvbinary.Op[string]{Kind: kvbinary.Put, Key: "binary", Value: value}
	batch := kvbinary.AppendWrites(nil, []kvbinary.Write[string]{{IdempotencyKey: "binary", Ops: []kvbinary.Op[string]{put}}})
	resp := c.Do(http.MethodPost, "http://"+frontend+"/kv/batch?failfast", string(batch), contentType, "Idempotency-Key: binary")
	if _, err := kvbinary.ParseResults([]byte(resp.Body), 1); err != nil {
		c.T.Fatalf("batch of writes: status %d, body %.200q: %v", resp.Status, resp.Body, err)
	}

	keys := string(kvbinary.AppendKeys(nil, []string{"binary"}))
	for name, resp := range map[string]harness.Response{
		"get many": c.Do(http.MethodPost, "http://"+frontend+"/kv/get", keys, contentType),
		"list":     c.Do(http.MethodGet, "http://"+frontend+"/kv?prefix=binary", "", "Accept: "+kvbinary.MediaType),
	} {
		var got string
		_, err := kvbinary.ReadPage(strings.NewReader(resp.Body), func(it kvbinary.Item[string]) { got = it.Value })
		if got != value {
			c.T.Errorf("%s: status %d, body %.200q, error %v; want the value that was written", name, resp.Status, resp.Body, err)
		}
	}
}
