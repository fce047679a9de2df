package engine_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
)

func TestKeysCanBeWrittenReadAndDeleted(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	leader := c.Leader()

	const json = "Content-Type: application/json"
	post := c.Do("POST", c.API(leader, "/kv"), `{"key":"username","value":"alice"}`, json)
	mustSucceed(t, "POST /kv", post)
	wantBody(t, "POST /kv", post, "{}")
	for _, name := range []string{"Dengine-Index", "ETag"} {
		if post.Header.Get(name) == "" {
			t.Fatalf("POST /kv: response has no %s header", name)
		}
	}

	for i := range c.Nodes {
		resp := c.Do("GET", c.API(i, "/kv/username"), "", "Dengine-Min-Index: "+post.Header.Get("Dengine-Index"))
		id := c.Configs[i].Name
		wantStatus(t, "GET on "+id, resp, 200, "")
		wantBody(t, "GET on "+id, resp, `{"value":"alice"}`)
		wantHeader(t, "GET on "+id, resp, "ETag", post.Header.Get("ETag"))
		wantHeader(t, "GET on "+id, resp, "Dengine-Node", id)

		head := c.Do("HEAD", c.API(i, "/kv/username"), "")
		wantStatus(t, "HEAD on "+id, head, 200, "")
		wantBody(t, "HEAD on "+id, head, "")
		wantHeader(t, "HEAD on "+id, head, "Content-Length", "18")
	}

	del := c.Do("DELETE", c.API(leader, "/kv/username"), "")
	mustSucceed(t, "DELETE", del)
	wantBody(t, "DELETE", del, "{}")
	for i := range c.Nodes {
		resp := c.Do("GET", c.API(i, "/kv/username"), "", "Dengine-Min-Index: "+del.Header.Get("Dengine-Index"))
		wantStatus(t, "GET after DELETE on "+c.Configs[i].Name, resp, 404, "key_not_found")
	}
	wantStatus(t, "DELETE of a missing key", c.Do("DELETE", c.API(leader, "/kv/username"), ""), 200, "")

	// A follower forwards ordinary writes, but rejects writes in a session.
	follower := c.Others(leader)[0]
	wantStatus(t, "PUT on a follower", c.Do("PUT", c.API(follower, "/kv/a"), "x"), 200, "")
	resp := c.Do("PUT", c.API(follower, "/kv/a"), "x", c.OpenSession(leader), "Dengine-Sequence: 1")
	wantStatus(t, "session write on a follower", resp, 503, "not_leader")
	wantHeader(t, "session write on a follower", resp, "Dengine-Outcome", "not-applied")
	hint := fmt.Sprintf(`"leader":{"id":%q,"http":%q}`, c.Configs[leader].Name, c.Member(leader).HTTP)
	if !strings.Contains(resp.Body, hint) {
		t.Errorf("session write on a follower: body = %s, want it to contain %s", resp.Body, hint)
	}
}
