package engine_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
)

// readers has the two requests that read several keys, here those that begin with s/.
var readers = []func(c *cluster, i int, query string, headers ...string) response{
	func(c *cluster, i int, query string, headers ...string) response {
		return c.do("GET", c.api(i, "/kv?prefix=s/&"+query), "", headers...)
	},
	func(c *cluster, i int, query string, headers ...string) response {
		return c.do("POST", c.api(i, "/kv/get?"+query), `{"keys":["s/a","s/b"]}`, headers...)
	},
}

// By default, every node sees all acknowledged writes.
func TestReadsOfManyKeysAreLinearizable(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	for i := range 40 {
		want := `"value":"` + strconv.Itoa(i) + `"`
		c.putAnywhere("s/a", strconv.Itoa(i))
		c.putAnywhere("s/b", strconv.Itoa(i))
		read := readers[i%2] // only one of them, because the first one would give the second one more time
		for j := range c.nodes {
			if a := read(c, j, ""); a.status != 200 || strings.Count(a.body, want) != 2 {
				t.Fatalf("at %s: %+v, want %s twice", c.configs[j].ID, a, want)
			}
		}
	}
}

// The consistency levels and the errors are the same as for reads of one key.
func TestLevelsOfReadsOfManyKeys(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts300ms, func(cfg *engine.Config) { cfg.ReadTimeout = time.Second })
	l := c.putAnywhere("s/a", "1")
	index := c.do("GET", c.api(l, "/kv/s/a"), "").header.Get("Dengine-Index")
	for i := range c.nodes {
		for _, read := range readers {
			a := read(c, i, "consistency=eventual", "Dengine-Min-Index: "+index)
			if a.status != 200 || !strings.Contains(a.body, `"value":"1"`) {
				t.Errorf("read of the last write at %s: got %+v, want 200 with the value 1", c.configs[i].ID, a)
			}
		}
	}
	for _, i := range c.others(l) {
		c.stop(i)
	}
	for _, s := range []struct {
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
		if s.header != "" {
			headers[0] = s.header
		}
		for _, read := range readers {
			a := read(c, l, s.query, headers...)
			if a.status != s.status || a.code() != s.code || (a.header.Get("Retry-After") != "") != (s.status == 503) {
				t.Errorf("%s %s without a majority: %+v, want %d %s", s.query, s.header, a, s.status, s.code)
			}
		}
	}
}

func TestWeakerReadsOfManyKeysAreForbidden(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, func(cfg *engine.Config) { cfg.WeakerReads = false })
	for _, read := range readers {
		a := read(c, 0, "consistency=eventual")
		if a.status != 403 || a.code() != "consistency_forbidden" {
			t.Errorf("eventual read: got %+v, want 403 consistency_forbidden", a)
		}
	}
}
