package lb_test

import (
	"strings"
	"testing"
)

func TestWrongPrimaryPathIsExplainedWhileReplicasPass(t *testing.T) {
	t.Parallel()
	cfg, _ := startService(t, 2, func(i int, path string) int {
		if path == "/replica" || (path == "/leader" && i == 0) {
			return 200
		}
		return 404
	})
	cfg.Checks.PrimaryPath = "/wrong"
	bal, logs := startWithLogs(t, cfg)
	warnings := func() string { return strings.Join(bal.Status().Warnings, "\n") }

	const want = "/wrong returned 404"
	eventually(t, "the reason in /status", func() bool { return strings.Contains(warnings(), want) })
	eventually(t, "the reason in the log", func() bool { return logs.FilterMessageSnippet(want).Len() == 1 })

	// With the right path, a 404 from a follower is normal.
	cfg.Checks.PrimaryPath = "/leader"
	if err := bal.Reload(cfg); err != nil {
		t.Fatal(err)
	}
	bal.waitForView(t, 2, cfg.Backends[0].HTTP)
	wantEqual(t, "warnings", warnings(), "")
}
