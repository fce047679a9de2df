package engine_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
)

// multiKeyReads holds the two ways to read multiple keys over HTTP. Both read the keys under s/.
var multiKeyReads = []func(c *cluster, i int, query string, headers ...string) clustertest.Response{
	func(c *cluster, i int, query string, headers ...string) clustertest.Response {
		return c.Do("GET", c.API(i, "/kv?prefix=s/&"+query), "", headers...)
	},
	func(c *cluster, i int, query string, headers ...string) clustertest.Response {
		return c.Do("POST", c.API(i, "/kv/get?"+query), `{"keys":["s/a","s/b"]}`, headers...)
	},
}

// By default, every node sees all acknowledged writes.
func TestMultiKeyReadsAreLinearizable(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	for i := range 40 {
		want := `"value":"` + strconv.Itoa(i) + `"`
		c.putAnywhere("s/a", strconv.Itoa(i))
		c.putAnywhere("s/b", strconv.Itoa(i))

		// Use one kind of read per round, or the first would give the node time to catch up for the
		// second.
		read := multiKeyReads[i%2]
		for j := range c.Nodes {
			resp := read(c, j, "")
			mustSucceed(t, "read on "+c.Configs[j].Name, resp)
			if strings.Count(resp.Body, want) != 2 {
				t.Fatalf("read on %s: body = %s, want %s for both keys", c.Configs[j].Name, resp.Body, want)
			}
		}
	}
}

// Multi-key reads have the same consistency levels and errors as single-key reads.
func TestMultiKeyReadsRespectConsistencyLevel(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts300ms, func(cfg *engine.Config) { cfg.ReadTimeout = time.Second })
	leader := c.putAnywhere("s/a", "1")
	index := c.Do("GET", c.API(leader, "/kv/s/a"), "").Header.Get("Dengine-Index")

	for i := range c.Nodes {
		for _, read := range multiKeyReads {
			resp := read(c, i, "consistency=eventual", "Dengine-Min-Index: "+index)
			desc := "read with Dengine-Min-Index on " + c.Configs[i].Name
			wantStatus(t, desc, resp, 200, "")
			if want := `"value":"1"`; !strings.Contains(resp.Body, want) {
				t.Errorf("%s: body = %s, want it to contain %s", desc, resp.Body, want)
			}
		}
	}

	for _, i := range c.Others(leader) {
		c.Stop(i)
	}
	for _, tc := range []struct {
		query, header string
		status        int
		code          string
	}{
		{"", "", 503, "no_leader"},
		{"consistency=linearizable", "", 503, "no_leader"},
		{"", "Dengine-Consistency: lease", 503, "no_leader"},
		{"consistency=eventual", "", 200, ""},
		{"", "Dengine-Consistency: eventual", 200, ""},
		{"consistency=eventual&max_staleness=1ms", "", 503, "too_stale"},
		{"consistency=eventual", "Dengine-Max-Staleness: 1ms", 503, "too_stale"},
	} {
		headers := []string{"X-Other: none"}
		if tc.header != "" {
			headers[0] = tc.header
		}

		for _, read := range multiKeyReads {
			resp := read(c, leader, tc.query, headers...)
			desc := fmt.Sprintf("read without a majority (query %q, header %q)", tc.query, tc.header)
			wantStatus(t, desc, resp, tc.status, tc.code)
			if got, want := resp.Header.Get("Retry-After") != "", tc.status == 503; got != want {
				t.Errorf("%s: response has a Retry-After header = %t, want %t", desc, got, want)
			}
		}
	}
}

func TestMinimumConsistencyLevelAppliesToMultiKeyReads(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, func(cfg *engine.Config) { cfg.WeakerReads = false })
	for _, read := range multiKeyReads {
		resp := read(c, 0, "consistency=eventual")
		wantStatus(t, "eventual read", resp, 403, "consistency_forbidden")
	}
}

func TestReadsBelowMinimumConsistencyLevelAreRejected(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, func(cfg *engine.Config) { cfg.ReadLevel, cfg.WeakerReads = engine.Lease, false })
	c.Put(0, "a", "v")

	for _, tc := range []struct {
		query, header string
		status        int
	}{
		{"", "", 200},
		{"?consistency=linearizable", "", 200},
		{"?consistency=lease", "", 200},
		{"?consistency=eventual", "", 403},
		{"", "Dengine-Consistency: eventual", 403},
		{"?consistency=linearizable", "Dengine-Consistency: eventual", 200},
		{"?consistency=eventual", "Dengine-Consistency: linearizable", 403},
		{"?max_staleness=-1s", "", 400},
		{"?max_staleness=0s", "", 400},
		{"?max_staleness=soon", "", 400},
		{"", "Dengine-Max-Staleness: soon", 400},
		{"?max_staleness=1s", "", 200},
	} {
		headers := []string{}
		if tc.header != "" {
			headers = append(headers, tc.header)
		}
		if resp := c.Do("GET", c.API(0, "/kv/a"+tc.query), "", headers...); resp.Status != tc.status {
			t.Errorf("GET with query %q and header %q: status = %d, want %d", tc.query, tc.header, resp.Status, tc.status)
		}
	}
}
