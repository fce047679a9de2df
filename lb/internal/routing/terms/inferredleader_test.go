package terms

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
)

// Reports have the form "LEADER@TERM". A trailing "?" means that the node is not receiving appends
// from that leader.
func TestFollowerWithHighestTermIdentifiesLeader(t *testing.T) {
	t.Parallel()
	for spec, want := range map[string]string{
		"":                 "",
		"@5 @5":            "",
		"n1@5 n1@5":        "n1@5",
		"n1@5? n1@5":       "n1@5",
		"n1@5?":            "",
		"n1@5 n4@6 n1@5":   "n4@6", // the reports for n1 are stale, or it has been deposed
		"n1@5 n4@6?":       "n1@5",
		"n1@5 @6 n1@5 n1@": "n1@5",
	} {
		var reports []nodeReport
		for s := range strings.FieldsSeq(spec) {
			leader, term, _ := strings.Cut(strings.TrimSuffix(s, "?"), "@")
			r := healthcheck.Report{Following: !strings.HasSuffix(s, "?"), Leader: healthcheck.Leader{ID: leader}}
			_, _ = fmt.Sscan(term, &r.Term)
			reports = append(reports, nodeReport{report: r})
		}

		got := ""
		if i := latestFollowerReport(reports); i >= 0 {
			got = fmt.Sprintf("%s@%d", reports[i].report.Leader.ID, reports[i].report.Term)
		}
		if got != want {
			t.Errorf("with followers reporting %q, inferred leader = %q, want %q", spec, got, want)
		}
	}
}
