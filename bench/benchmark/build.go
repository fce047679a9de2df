package benchmark

import (
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/dengine/dengine/test/harness"
)

// BuildRevision compiles the programs of a git revision into dir, which must be an absolute path.
// The working directory must be the root of the repository. flags are for "go build".
func BuildRevision(t harness.T, revision, dir string, flags ...string) {
	t.Helper()
	t.Logf("building %s", revision)
	tree := t.TempDir()
	archive := filepath.Join(tree, "source.tar")
	for _, args := range [][]string{
		{"git", "archive", "--output", archive, "--end-of-options", revision},
		{"tar", "-xf", archive, "-C", tree},
		slices.Concat([]string{"go", "-C", tree, "build", "-buildvcs=false", "-o", dir + "/"}, flags, []string{"./cmd/...", "./test/bank"}),
	} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("build %s: %s: %v\n%s", revision, args[0], err, out)
		}
	}
}
