package doctor_test

import (
	"net/http"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/doctor"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// The node that the user named must be examined even if its advertised address does not work from
// this host.
func TestQueriedNodeIsExaminedAtTheGivenAddress(t *testing.T) {
	t.Parallel()
	addr := fakeHealthPort(t, func(r *http.Request) (int, any) {
		if r.URL.Query().Has("connect") {
			return http.StatusServiceUnavailable, nil
		}
		return http.StatusOK, engine.Status{Report: healthcheck.Report{ID: "n2"}}
	})
	m := healthcheck.Membership{Node: "n2", Members: []healthcheck.MemberState{
		{Member: healthcheck.Member{ID: "n1", Health: "127.0.0.1:1"}},
		{Member: healthcheck.Member{ID: "n2", Health: "127.0.0.1:2"}},
	}}

	rs := doctor.Collect(t.Context(), admin.NewClient(addr, nil), m, harness.WaitTimeout)

	if len(rs.Members) != 2 {
		t.Fatalf("responses = %+v, want one for each of the two members", rs.Members)
	}
	n1, n2 := rs.Members[0], rs.Members[1]
	if n1.Status != nil {
		t.Errorf("status of n1 = %+v, want none", n1.Status)
	}
	if n2.Status == nil {
		t.Error("n2 has no status")
	}
	if want := "connection refused"; n2.StatusError != want {
		t.Errorf("error from n2's advertised address = %q, want %q", n2.StatusError, want)
	}
	if n2.ProbeError == "" {
		t.Error("n2's failure to test its connections was not recorded")
	}
}
