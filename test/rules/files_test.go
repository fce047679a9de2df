package rules

import (
	"bytes"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
)

// eachFile calls visit for every text file in the repository, skipping generated directories. Paths
// are relative to the repository root.
func eachFile(t *testing.T, visit func(file string, text []byte)) {
	t.Helper()
	root := os.DirFS("../..")
	generated := []string{".git", "bin", "dist", "data", "bench/results"}

	err := fs.WalkDir(root, ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (slices.Contains(generated, file) || strings.HasSuffix(file, "testdata/fuzz")):
			return fs.SkipDir
		case entry.IsDir() && strings.HasPrefix(file, "examples/") && slices.Contains([]string{"dist", "node_modules"}, entry.Name()):
			return fs.SkipDir
		case entry.IsDir() || file == ".git" || file == "LICENSE": // .git is a file in a worktree
			return nil
		}

		text, err := fs.ReadFile(root, file)
		if !bytes.Contains(text, []byte{0}) {
			visit(file, text)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
