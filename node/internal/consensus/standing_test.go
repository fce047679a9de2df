package consensus_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/golden"
)

// Stepping aside is missing because it takes several nodes; package sim covers it.
func TestEachCauseBlocksDutiesAsInGoldenFile(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	for _, scenario := range []string{
		"", "starting", "removed", "superseded", "rival", "fenced", "checking a fence", "checking for rivals",
		"draining", "withdrawn", "read-only", "failed", "disk stalled", "disk failed",

		// These show which cause supplies the error.
		"starting+read-only", "removed+superseded+rival", "superseded+rival", "rival+read-only",
		"rival+checking for rivals", "checking for rivals+read-only", "checking for rivals+disk failed",
		"checking a fence+fenced", "fenced+disk failed", "draining+disk stalled",
	} {
		t.Run(scenario, func(t *testing.T) {
			cfg := clustertest.SingleNodeConfig(t)
			cfg.HeartbeatTimeout = time.Minute
			causes := strings.FieldsFunc(scenario, func(r rune) bool { return r == '+' })
			cfg.DiskTimeout = time.Minute
			if slices.Contains(causes, "disk stalled") {
				cfg.DiskTimeout = 50 * time.Millisecond
			}
			n, err := engine.New(cfg, nil)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = n.Close() }) // fails along with the disk

			if !slices.Contains(causes, "starting") {
				n.Group.LeadUnmonitored(t)
			}
			for _, cause := range causes {
				n.Group.Impose(t, cause)
			}
			fmt.Fprintf(&out, "[%s]\n%s\n", scenario, n.Group.Verdicts())
		})
	}

	elapsed := regexp.MustCompile(`pending for [\w.]+`)
	golden.Compare(t, "testdata/standing.golden", elapsed.ReplaceAllString(out.String(), "pending for a while"))
}
