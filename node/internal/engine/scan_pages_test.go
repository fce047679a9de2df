package engine_test

import (
	"encoding/json"
	"strconv"
	"testing"
)

// A page must never be older than the previous one, even if they come from different nodes.
func TestScanNeverSeesOlderDataAfterSwitchingNodes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	for i := range 30 {
		value := strconv.Itoa(i)
		c.putAnywhere("s/a", value)
		l := c.putAnywhere("s/b", value)

		first := c.getPage(l, "prefix=s/&limit=1&consistency=eventual")
		for _, f := range c.Others(l) {
			p := c.getPage(f, "prefix=s/&consistency=eventual&cursor="+first.Cursor)
			id := c.Configs[f].Name
			if len(p.Items) != 1 {
				t.Fatalf("second page on %s has %d items, want 1", id, len(p.Items))
			}
			if got := p.Items[0].Value; got != value {
				t.Fatalf("second page on %s is stale: key s/b has value %s, want %s", id, got, value)
			}
			if p.Cursor != "" {
				t.Fatalf("second page on %s has cursor %q, want none", id, p.Cursor)
			}
		}
	}
}

// jsonPage is a response to GET /kv.
type jsonPage struct {
	Items  []struct{ Value string }
	Cursor string
}

func (c *cluster) getPage(i int, query string) jsonPage {
	c.T.Helper()
	resp := c.Do("GET", c.API(i, "/kv?"+query), "")
	if resp.Status != 200 {
		c.T.Fatalf("GET /kv?%s: status = %d, want 200; body: %s", query, resp.Status, resp.Body)
	}

	var p jsonPage
	if err := json.Unmarshal([]byte(resp.Body), &p); err != nil {
		c.T.Fatalf("GET /kv?%s: decoding %q: %v", query, resp.Body, err)
	}
	return p
}
