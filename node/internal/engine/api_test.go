package engine_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
)

func TestWriteReadDelete(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()

	const json = "Content-Type: application/json"
	w := c.Do("POST", c.API(l, "/kv"), `{"key":"username","value":"alice"}`, json)
	if w.Status != 200 || w.Body != "{}" || w.Header.Get("Dengine-Index") == "" || w.Header.Get("ETag") == "" {
		t.Fatalf("POST /kv: got %+v, want 200 with body {}, an index and an ETag", w)
	}

	for i := range c.Nodes {
		r := c.Do("GET", c.API(i, "/kv/username"), "", "Dengine-Min-Index: "+w.Header.Get("Dengine-Index"))
		if r.Status != 200 || r.Body != `{"value":"alice"}` || r.Header.Get("ETag") != w.Header.Get("ETag") {
			t.Errorf("GET at %s: got %+v, want 200 with the value alice and the write's ETag", c.Configs[i].ID, r)
		}
		if r.Header.Get("Dengine-Node") != c.Configs[i].ID {
			t.Errorf("GET: got Dengine-Node %q, want %q", r.Header.Get("Dengine-Node"), c.Configs[i].ID)
		}

		h := c.Do("HEAD", c.API(i, "/kv/username"), "")
		if h.Status != 200 || h.Body != "" || h.Header.Get("Content-Length") != "18" {
			t.Errorf("HEAD at %s: got %+v, want 200 with no body and Content-Length 18", c.Configs[i].ID, h)
		}
	}

	d := c.Do("DELETE", c.API(l, "/kv/username"), "")
	if d.Status != 200 || d.Body != "{}" {
		t.Fatalf("DELETE: got %+v, want 200 with body {}", d)
	}
	for i := range c.Nodes {
		r := c.Do("GET", c.API(i, "/kv/username"), "", "Dengine-Min-Index: "+d.Header.Get("Dengine-Index"))
		if r.Status != 404 || r.Code() != "key_not_found" {
			t.Errorf("GET after DELETE at %s: got %+v, want 404 key_not_found", c.Configs[i].ID, r)
		}
	}
	if d := c.Do("DELETE", c.API(l, "/kv/username"), ""); d.Status != 200 {
		t.Errorf("DELETE of a key that does not exist: got %+v, want 200", d)
	}

	// A follower forwards ordinary writes, but rejects writes in a session.
	f := c.Others(l)[0]
	if r := c.Do("PUT", c.API(f, "/kv/a"), "x"); r.Status != 200 {
		t.Errorf("PUT at a follower: got %+v, want 200", r)
	}
	r := c.Do("PUT", c.API(f, "/kv/a"), "x", c.OpenSession(l), "Dengine-Sequence: 1")
	if r.Status != 503 || r.Code() != "not_leader" || r.Header.Get("Dengine-Outcome") != "not-applied" ||
		!strings.Contains(r.Body, fmt.Sprintf(`"leader":{"id":%q,"http":%q}`, c.Configs[l].ID, c.Member(l).HTTP)) {
		t.Errorf("PUT with a session at a follower: got %+v, want 503 not_leader, not-applied, with the leader's address", r)
	}
}
