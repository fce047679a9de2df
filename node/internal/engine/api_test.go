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
	mustSucceed(t, "POST /kv", w)
	wantBody(t, "POST /kv", w, "{}")
	for _, name := range []string{"Dengine-Index", "ETag"} {
		if w.Header.Get(name) == "" {
			t.Fatalf("POST /kv: response has no %s header", name)
		}
	}

	for i := range c.Nodes {
		r := c.Do("GET", c.API(i, "/kv/username"), "", "Dengine-Min-Index: "+w.Header.Get("Dengine-Index"))
		id := c.Configs[i].ID
		wantStatus(t, "GET on "+id, r, 200, "")
		wantBody(t, "GET on "+id, r, `{"value":"alice"}`)
		wantHeader(t, "GET on "+id, r, "ETag", w.Header.Get("ETag"))
		wantHeader(t, "GET on "+id, r, "Dengine-Node", id)

		h := c.Do("HEAD", c.API(i, "/kv/username"), "")
		wantStatus(t, "HEAD on "+id, h, 200, "")
		wantBody(t, "HEAD on "+id, h, "")
		wantHeader(t, "HEAD on "+id, h, "Content-Length", "18")
	}

	d := c.Do("DELETE", c.API(l, "/kv/username"), "")
	mustSucceed(t, "DELETE", d)
	wantBody(t, "DELETE", d, "{}")
	for i := range c.Nodes {
		r := c.Do("GET", c.API(i, "/kv/username"), "", "Dengine-Min-Index: "+d.Header.Get("Dengine-Index"))
		wantStatus(t, "GET after DELETE on "+c.Configs[i].ID, r, 404, "key_not_found")
	}
	wantStatus(t, "DELETE of a missing key", c.Do("DELETE", c.API(l, "/kv/username"), ""), 200, "")

	// A follower forwards ordinary writes, but rejects writes in a session.
	f := c.Others(l)[0]
	wantStatus(t, "PUT on a follower", c.Do("PUT", c.API(f, "/kv/a"), "x"), 200, "")
	r := c.Do("PUT", c.API(f, "/kv/a"), "x", c.OpenSession(l), "Dengine-Sequence: 1")
	wantStatus(t, "session write on a follower", r, 503, "not_leader")
	wantHeader(t, "session write on a follower", r, "Dengine-Outcome", "not-applied")
	hint := fmt.Sprintf(`"leader":{"id":%q,"http":%q}`, c.Configs[l].ID, c.Member(l).HTTP)
	if !strings.Contains(r.Body, hint) {
		t.Errorf("session write on a follower: body = %s, want it to contain %s", r.Body, hint)
	}
}
