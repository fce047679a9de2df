package routing

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
)

// TestFollowedLeader: a report is written "LEADER@TERM", with "?" behind it if the leader's appends
// do not arrive.
func TestFollowedLeader(t *testing.T) {
	t.Parallel()
	for reports, want := range map[string]string{
		"":                 "",
		"@5 @5":            "",
		"n1@5 n1@5":        "n1@5",
		"n1@5? n1@5":       "n1@5",
		"n1@5?":            "",
		"n1@5 n4@6 n1@5":   "n4@6", // an outdated report, or a leader that was deposed
		"n1@5 n4@6?":       "n1@5",
		"n1@5 @6 n1@5 n1@": "n1@5",
	} {
		var seen []nodeReport
		for _, s := range strings.Fields(reports) {
			leader, term, _ := strings.Cut(strings.TrimSuffix(s, "?"), "@")
			r := healthcheck.Report{Following: !strings.HasSuffix(s, "?"), Leader: healthcheck.Leader{ID: leader}}
			_, _ = fmt.Sscan(term, &r.Term)
			seen = append(seen, nodeReport{report: r})
		}
		got := ""
		if i := followedLeader(seen); i >= 0 {
			got = fmt.Sprintf("%s@%d", seen[i].report.Leader.ID, seen[i].report.Term)
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", reports, got, want)
		}
	}
}
