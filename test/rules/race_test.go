package rules

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// skipsRace finds tests that begin by skipping themselves under the race detector.
var skipsRace = regexp.MustCompile(`(?m)^func (Test\w+)\(t \*testing\.T\) \{\n(?:\tt\.\w+\(\)\n)*\tif harness\.Race \{\n\t\tt\.Skip`)

// "make test" also runs the tests that skip themselves under the race detector.
func TestWhatSkipsTheRaceDetectorRunsWithoutIt(t *testing.T) {
	t.Parallel()
	root := os.DirFS(filepath.Join("..", ".."))
	makefile, err := fs.ReadFile(root, "Makefile")
	if err != nil {
		t.Fatal(err)
	}
	variable := func(name string) string {
		m := regexp.MustCompile(`(?m)^` + name + ` := (.*)$`).FindSubmatch(makefile)
		if m == nil {
			t.Fatalf("the Makefile has no variable %s", name)
		}
		return strings.ReplaceAll(string(m[1]), "$$", "$")
	}
	slowest, unraced := strings.Fields(variable("SLOWEST")), regexp.MustCompile(variable("UNRACED"))
	found := 0
	err = fs.WalkDir(root, ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		b, err := fs.ReadFile(root, path)
		for _, m := range skipsRace.FindAllSubmatch(b, -1) {
			found++
			if !unraced.Match(m[1]) || !slices.Contains(slowest, "./"+filepath.Dir(path)) {
				t.Errorf("%s: \"make test\" never runs %s: add the test to UNRACED in the Makefile, and its package to SLOWEST", path, m[1])
			}
		}
		return err
	})
	if err != nil || found == 0 {
		t.Errorf("found %d tests that skip themselves under the race detector, error %v", found, err)
	}
}
