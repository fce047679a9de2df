package engine_test

import (
	"fmt"
	"strings"
	"testing"
)

func TestWriteReadDelete(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	const json = "Content-Type: application/json"
	w := c.do("POST", c.api(l, "/kv"), `{"key":"username","value":"alice"}`, json)
	if w.status != 200 || w.body != "{}" || w.header.Get("Dengine-Index") == "" || w.header.Get("ETag") == "" {
		t.Fatalf("POST /kv: got %+v, want 200 with body {}, an index and an ETag", w)
	}
	for i := range c.nodes {
		r := c.do("GET", c.api(i, "/kv/username"), "", "Dengine-Min-Index: "+w.header.Get("Dengine-Index"))
		if r.status != 200 || r.body != `{"value":"alice"}` || r.header.Get("ETag") != w.header.Get("ETag") {
			t.Errorf("GET at %s: got %+v, want 200 with the value alice and the write's ETag", c.configs[i].ID, r)
		}
		if r.header.Get("Dengine-Node") != c.configs[i].ID {
			t.Errorf("GET: got Dengine-Node %q, want %q", r.header.Get("Dengine-Node"), c.configs[i].ID)
		}
		h := c.do("HEAD", c.api(i, "/kv/username"), "")
		if h.status != 200 || h.body != "" || h.header.Get("Content-Length") != "18" {
			t.Errorf("HEAD at %s: got %+v, want 200 with no body and Content-Length 18", c.configs[i].ID, h)
		}
	}
	d := c.do("DELETE", c.api(l, "/kv/username"), "")
	if d.status != 200 || d.body != "{}" {
		t.Fatalf("DELETE: got %+v, want 200 with body {}", d)
	}
	for i := range c.nodes {
		r := c.do("GET", c.api(i, "/kv/username"), "", "Dengine-Min-Index: "+d.header.Get("Dengine-Index"))
		if r.status != 404 || r.code() != "key_not_found" {
			t.Errorf("GET after DELETE at %s: got %+v, want 404 key_not_found", c.configs[i].ID, r)
		}
	}
	if d := c.do("DELETE", c.api(l, "/kv/username"), ""); d.status != 200 {
		t.Errorf("DELETE of a key that does not exist: got %+v, want 200", d)
	}
	f := c.others(l)[0]
	if r := c.do("PUT", c.api(f, "/kv/a"), "x"); r.status != 200 {
		t.Errorf("PUT at a follower: got %+v, want 200", r)
	}
	r := c.do("PUT", c.api(f, "/kv/a"), "x", c.openSession(l), "Dengine-Sequence: 1")
	if r.status != 503 || r.code() != "not_leader" || r.header.Get("Dengine-Outcome") != "not-applied" ||
		!strings.Contains(r.body, fmt.Sprintf(`"leader":{"id":%q,"http":%q}`, c.configs[l].ID, c.member(l).HTTP)) {
		t.Errorf("PUT with a session at a follower: got %+v, want 503 not_leader, not-applied, with the leader's address", r)
	}
}
