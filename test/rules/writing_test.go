package rules

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// persons matches words that only people can be called: a client is "the client", not "somebody".
var persons = regexp.MustCompile(`(?i)\b(whom|whoever|nobody|somebody)\b`)

// Comments, messages, names and documents call no program a person.
func TestWriting(t *testing.T) {
	eachFile(t, func(file string, text []byte) {
		if file == "test/rules/writing_test.go" {
			return
		}
		for _, line := range linesWithPersons(text) {
			t.Errorf("%s:%s: programs are things, not people (CONTRIBUTING.md, \"How to write\")", file, line)
		}
	})
}

// linesWithPersons returns the number of each line that has a word for a person, and the word.
func linesWithPersons(text []byte) (found []string) {
	number := 0
	for line := range bytes.Lines(text) {
		number++
		if word := persons.Find(line); word != nil && string(word) != "NoBody" { // http.NoBody is an empty request body
			found = append(found, fmt.Sprintf("%d: %q", number, word))
		}
	}
	return found
}

func TestWritingFindsPersons(t *testing.T) {
	got := linesWithPersons([]byte("// Whoever asks\nx := http.NoBody\ny := `the client to WHOM`\n"))
	if want := []string{`1: "Whoever"`, `3: "WHOM"`}; !slices.Equal(got, want) {
		t.Errorf("found %q, want %q", got, want)
	}
}

// eachFile calls visit with the path, from the root of the repository, and the text of every file that people write.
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
