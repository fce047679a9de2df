package engine_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// Changes that would lose the majority, or make no sense, are rejected. The error gives the same
// cause on every node.
func TestChangesThatAreRefused(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	f, down := c.others(l)[0], c.others(l)[1]
	c.stop(down)
	id := func(i int) string { return c.configs[i].ID }
	causes := make(map[string]string)
	for _, at := range []int{l, f} {
		ask := admin.At(c.configs[at].DataDir, nil)
		for _, q := range []struct {
			name string
			do   func(context.Context, string) (healthcheck.Membership, error)
			id   string
			code string
			want string
		}{
			{"removing an unknown member", ask.Remove, "n9", "not_a_member", "n9"},
			{"transferring to an unknown member", ask.Transfer, "n9", "not_a_member", "n9"},
			{"removing an invalid name", ask.Remove, "n 9", "bad_request", "letters"},
			{"removing a follower without which no majority runs", ask.Remove, id(f), "no_majority", id(down)},
			{"removing a leader without which no majority runs", ask.Remove, id(l), "no_majority", id(down)},
			{"adding a member", ask.Add, id(f), "is_member", id(f)},
		} {
			_, err := q.do(t.Context(), q.id)
			var refused *admin.Error
			if !errors.As(err, &refused) || refused.Code != q.code || !strings.Contains(refused.Message, q.want) || !strings.Contains(refused.Message, "node "+id(at)) {
				t.Errorf("%s at %s: %v, want %s and %q", q.name, id(at), err, q.code, q.want)
				continue
			}
			_, cause, _ := strings.Cut(refused.Message, "term ")
			if first, ok := causes[q.name]; ok && first != cause {
				t.Errorf("%s: the leader gives the cause %q, and another node %q, want the same", q.name, first, cause)
			}
			causes[q.name] = cause
		}
	}
	c.remove(down, f) // both remaining voters run
	alone := startCluster(t, 1)
	if err := alone.nodes[0].RemoveMember(t.Context(), "n1"); !errors.Is(err, engine.ErrLastVoter) {
		t.Errorf("RemoveMember of the last voter: got %v, want ErrLastVoter", err)
	}
}

// The health port is open to load balancers, so it accepts no changes.
func TestHealthPortChangesNothing(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	for _, method := range []string{"POST", "DELETE", "PUT"} {
		for _, path := range []string{"/members", "/members/n1"} {
			if a := c.do(method, c.health(0, path), `{"id":"n1"}`); a.status != 405 && a.status != 404 {
				t.Errorf("%s %s at the health port: got %+v, want 404 or 405", method, path, a)
			}
		}
	}
}

// No node can join with the name of a removed member before the name is added again, regardless of
// the settings.
func TestRemovedNameIsClosed(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	c.remove(l, c.others(l)[0]) // the leader transfers leadership first
	c.wipe(l)
	now := c.leader()
	if err := c.nodes[now].AddMember(t.Context(), c.configs[l].ID); err != nil {
		t.Fatal(err)
	}
	c.remove(l, now) // removes the name before the node has joined
	c.start(l)
	c.waitForReason(l, "add it first")
	if err := c.nodes[now].AddMember(t.Context(), c.configs[l].ID); err != nil {
		t.Fatal(err)
	}
	c.waitForMember(l, true)
	c.sameState()
}

// Every node lists the members. Only the leader reports which of them have caught up.
func TestMembersAreListed(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	c.put(l, "a", "v")
	for i := range c.nodes {
		var m healthcheck.Membership
		harness.Eventually(t, "the members", func() error {
			if err := json.Unmarshal([]byte(c.do("GET", c.health(i, "/members"), "").body), &m); err != nil {
				return err
			}
			for _, one := range m.Members {
				if i == l && (one.CaughtUp == nil || !*one.CaughtUp) {
					return fmt.Errorf("%s has not caught up: %+v", one.ID, m)
				}
			}
			return nil
		})
		if m.Node != c.configs[i].ID || m.Leader.ID != c.configs[l].ID || len(m.Members) != 3 {
			t.Errorf("members: got %+v, want 3 members, reported by %s, with leader %s", m, c.configs[i].ID, c.configs[l].ID)
		}
		for j, one := range m.Members {
			cfg := c.configs[j]
			if one.ID != cfg.ID || one.Raft != cfg.RaftListen || one.HTTP != c.member(j).HTTP || one.Health != c.member(j).Health || !one.Voter || (one.CaughtUp != nil) != (i == l) {
				t.Errorf("listed member: got %+v, want voter %s with its addresses, and CaughtUp set only at the leader", one, cfg.ID)
			}
		}
	}
}

// A website can make an operator's browser send requests to every port that the browser reaches.
func TestNoWebsiteChangesMembers(t *testing.T) {
	t.Parallel()
	port := harness.FreePorts(t, 1)[0]
	startCluster(t, 1, func(cfg *engine.Config) { cfg.AdminListen = port })
	for _, c := range []struct {
		origin string
		want   int
	}{{"http://evil.example", http.StatusForbidden}, {"null", http.StatusForbidden}, {"", http.StatusOK}} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+port+admin.PathMembers+"/n2", nil)
		if err != nil {
			t.Fatal(err)
		}
		if c.origin != "" {
			req.Header.Set("Origin", c.origin)
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != c.want {
			t.Errorf("from %q: %s, want %d", c.origin, resp.Status, c.want)
		}
	}
}
