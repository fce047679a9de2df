package engine_test

import (
	"encoding/json"
	"strconv"
	"testing"
)

// A page must never be older than the previous one, even if they come from different nodes.
func TestPagesNeverGoBack(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	for i := range 30 {
		value := strconv.Itoa(i)
		c.putAnywhere("s/a", value)
		l := c.putAnywhere("s/b", value)

		first := c.page(l, "prefix=s/&limit=1&consistency=eventual")
		for _, f := range c.Others(l) {
			p := c.page(f, "prefix=s/&consistency=eventual&cursor="+first.Cursor)
			if len(p.Items) != 1 || p.Items[0].Value != value || p.Cursor != "" {
				t.Fatalf("the second page at %s is %+v, want b=%s as at the time of the first page", c.Configs[f].ID, p, value)
			}
		}
	}
}

// jsonPage is a response to GET /kv.
type jsonPage struct {
	Items  []struct{ Value string }
	Cursor string
}

func (c *cluster) page(i int, query string) jsonPage {
	c.T.Helper()
	a := c.Do("GET", c.API(i, "/kv?"+query), "")
	var p jsonPage
	if err := json.Unmarshal([]byte(a.Body), &p); err != nil || a.Status != 200 {
		c.T.Fatalf("GET /kv?%s: got %+v, %v, want 200 with a page in JSON", query, a, err)
	}
	return p
}
