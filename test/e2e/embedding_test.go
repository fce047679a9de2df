package e2e

import (
	"os/exec"
	"regexp"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// The Go files in docs/guides/go-service.md must compile as a separate module and pass their own
// test.
func TestDocumentedGoServiceWorks(t *testing.T) {
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-v")
	cmd.Dir = harness.GuideService(t, "../..")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("go test: %v\n%s", err, out)
	}

	// One of our dependencies changes the standard logger's format, so check that the application
	// still gets the default.
	for _, want := range []string{"--- PASS: Test", `\d/\d\d \S+ sending mail to ada@example.org`} {
		if !regexp.MustCompile(want).Match(out) {
			t.Errorf("go test output does not match %q:\n%s", want, out)
		}
	}
}
