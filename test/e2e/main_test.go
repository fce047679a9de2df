// Package e2e contains end-to-end tests that use real processes, sockets and disks.
package e2e

import (
	"fmt"
	"os"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

// stopCleanly sends SIGTERM to p and checks that it exits successfully.
func stopCleanly(t *testing.T, p *harness.Process) {
	t.Helper()
	if code := p.Stop(); code != 0 {
		t.Errorf("%s exited with code %d on SIGTERM, want 0", p.Name, code)
	}
}

// matchStatus returns an error unless resp has the wanted status code.
func matchStatus(resp harness.Response, want int) error {
	if resp.Status != want {
		return fmt.Errorf("status = %d, want %d; body: %.200s", resp.Status, want, resp.Body)
	}
	return nil
}

// wantOutcome checks a failed write's status code and Dengine-Outcome header.
func wantOutcome(t *testing.T, desc string, resp harness.Response, status int, outcome string) {
	t.Helper()
	if err := matchStatus(resp, status); err != nil {
		t.Errorf("%s: %v", desc, err)
	}
	if got := resp.Header.Get("Dengine-Outcome"); got != outcome {
		t.Errorf("%s: outcome = %q, want %q", desc, got, outcome)
	}
}
