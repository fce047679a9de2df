// Package golden compares the output of a test with a golden file, whose text a person has reviewed.
// "go test -update" writes the current output to the file.
package golden

import (
	"flag"
	"os"
	"testing"
)

var update = flag.Bool("update", false, "rewrite golden files")

// Compare fails the test if got differs from the content of the file.
func Compare(t testing.TB, path, got string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatalf("%v; go test -update writes it", err)
	}
	if got != string(want) {
		t.Errorf("the output differs from %s, which go test -update rewrites; got:\n%s", path, got)
	}
}
