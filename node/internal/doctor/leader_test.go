package doctor_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/doctor"
)

// fakeHealthPort starts a fake health port that serves the status and JSON value returned by
// respond.
func fakeHealthPort(t *testing.T, respond func(r *http.Request) (int, any)) (addr string) {
	t.Helper()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status, v := respond(r)
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(v) // fails only if the client has disconnected
	}))
	t.Cleanup(s.Close)
	return strings.TrimPrefix(s.URL, "http://")
}

// membersAt fetches the membership from the node at addr.
func membersAt(t *testing.T, addr string) (m healthcheck.Membership, err error) {
	err = admin.NewClient(addr, nil).Members(t.Context(), &m)
	return m, err
}

func TestDoctorPrefersMemberListFromLeader(t *testing.T) {
	t.Parallel()
	leader := fakeHealthPort(t, func(*http.Request) (int, any) {
		return http.StatusOK, healthcheck.Membership{Node: "n1", Leader: healthcheck.Member{ID: "n1"}}
	})
	newFollower := func(health string) string {
		return fakeHealthPort(t, func(*http.Request) (int, any) {
			return http.StatusOK, healthcheck.Membership{Node: "n2", Leader: healthcheck.Member{ID: "n1", Health: health}}
		})
	}

	for _, tt := range []struct{ name, addr, wantNode string }{
		{"leader", leader, "n1"},
		{"follower", newFollower(leader), "n1"},
		{"follower with a dead leader", newFollower("127.0.0.1:1"), "n2"},
	} {
		m, err := membersAt(t, tt.addr)
		if err != nil {
			t.Errorf("%s: Members: %v", tt.name, err)
			continue
		}
		if got := doctor.FromLeader(t.Context(), m).Node; got != tt.wantNode {
			t.Errorf("%s: membership came from %s, want %s", tt.name, got, tt.wantNode)
		}
	}

	otherService := fakeHealthPort(t, func(*http.Request) (int, any) { return http.StatusOK, "welcome" })
	for _, addr := range []string{otherService, "127.0.0.1:1", "no address"} {
		if _, err := membersAt(t, addr); err == nil || !strings.Contains(err.Error(), addr) {
			t.Errorf("listing members at %q: error = %v, want it to mention the address", addr, err)
		}
	}
}

// FromLeader ignores the response if the leader's address now belongs to a node in another cluster.
func TestMemberListFromAnotherClusterIsIgnored(t *testing.T) {
	t.Parallel()
	otherNode := fakeHealthPort(t, func(*http.Request) (int, any) {
		return http.StatusOK, healthcheck.Membership{Node: "n1", Cluster: "y"}
	})
	addr := fakeHealthPort(t, func(*http.Request) (int, any) {
		return http.StatusOK, healthcheck.Membership{Node: "n2", Cluster: "x", Leader: healthcheck.Member{ID: "n1", Health: otherNode}}
	})

	m, err := membersAt(t, addr)
	if err != nil {
		t.Fatalf("Members: %v", err)
	}
	if got := doctor.FromLeader(t.Context(), m).Node; got != "n2" {
		t.Errorf("membership came from %s, want n2", got)
	}
}
