package consensus_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
)

// A node that is out of service rejects every request at once, even while it is the leader.
func TestLeaderOutOfService(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()
	c.Put(l, "a", "v")
	c.Nodes[l].Group.Succeeded("another cluster has taken over")
	if r := c.Role(l, ""); r.Role != healthcheck.RoleStopped || r.Primary || r.Ready || r.Reason != "another cluster has taken over" {
		t.Errorf("role of the succeeded leader: got %+v, want stopped with the given reason, neither primary nor ready", r)
	}
	for _, request := range []struct{ method, path, body string }{
		{"PUT", "/kv/a", "w"}, {"DELETE", "/kv/a", ""}, {"POST", "/kv", `{"key":"a","value":"w"}`}, {"POST", "/dengine/session", ""},
		{"GET", "/kv/a", ""}, {"GET", "/kv/a?consistency=lease", ""}, {"GET", "/kv/a?consistency=eventual", ""}, {"GET", "/kv", ""}, {"POST", "/kv/get", `{"keys":["a"]}`},
	} {
		headers := []string{"Content-Type: application/json"}
		if strings.HasPrefix(request.path, "/dengine") {
			headers = []string{"Dengine-Session: new"}
		} else if request.method != "POST" {
			headers = nil // so that the request takes the fast path for simple requests
		}
		a := c.Do(request.method, c.API(l, request.path), request.body, headers...)
		if a.Status != 503 || a.Code() != "out_of_service" || !strings.Contains(a.Body, "use another node") || a.Header.Get("Retry-After") != "" ||
			request.method != "GET" && a.Header.Get("Dengine-Outcome") != "not-applied" {
			t.Errorf("%v: got %+v, want 503 out_of_service with \"use another node\", no Retry-After, and not-applied unless it is a GET", request, a)
		}
	}
	if _, err := clustertest.Put(t.Context(), c.Nodes[l], []byte("a"), []byte("w"), engine.Condition{}); !errors.Is(err, consensus.ErrOutOfService) || !errors.Is(err, consensus.ErrNotApplied) {
		t.Errorf("Put while out of service: got %v, want ErrOutOfService and ErrNotApplied", err)
	}
	if err := c.Nodes[l].Group.AddMember(t.Context(), "n4"); !errors.Is(err, consensus.ErrOutOfService) {
		t.Errorf("AddMember while out of service: got %v, want ErrOutOfService", err)
	}
	c.Nodes[l].Group.Succeeded("")
	if got := c.Get(c.Leader(), "a", clustertest.Linearizable); got.Value != "v" {
		t.Errorf("read after the return to service: got %+v, want the value v", got)
	}
}
