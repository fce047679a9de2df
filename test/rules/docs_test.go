package rules

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

var (
	word     = regexp.MustCompile(`\w+`)
	source   = regexp.MustCompile(`\b[\w/]+\.go\b`)
	link     = regexp.MustCompile(`(?:\]\(|src=")([^)#:"]+)(?:#[^)]*)?[)"]`)
	named    = regexp.MustCompile("`((?:Test|Fuzz)\\w+|(?:cmd|deploy|docs|examples|healthcheck|internal|launcher|lb|node|testdata)/[\\w./-]*)`")
	lastCell = regexp.MustCompile("(?m)^\\| .*\\| ((?:`\\w+` ?)+) \\|$")
	version  = regexp.MustCompile(`(?m)^## (\S+ v?\d\S*)$`)
)

// The files, tests and functions that documents name exist.
func TestDocumentsNameWhatExists(t *testing.T) {
	t.Parallel()
	root := os.DirFS("../..")
	words, docs := make(map[string]bool), make(map[string]string)
	var sources strings.Builder // the path of each file, between a slash and a newline
	err := fs.WalkDir(root, ".", func(file string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			if file == ".git" || file == "bin" {
				return fs.SkipDir
			}
			return err
		}
		isDoc := path.Ext(file) == ".md"
		if !isDoc && path.Ext(file) != ".go" {
			return nil
		}
		text, err := fs.ReadFile(root, file)
		if isDoc {
			docs[file] = string(text)
			return err
		}
		sources.WriteString("/" + file + "\n")
		for _, w := range word.FindAll(text, -1) {
			words[string(w)] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for file, text := range docs {
		var names []string
		for _, m := range named.FindAllStringSubmatch(text, -1) {
			names = append(names, m[1])
		}
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			names = append(names, path.Join(path.Dir(file), m[1]))
		}
		if file == "docs/upstream.md" {
			for _, m := range lastCell.FindAllStringSubmatch(text, -1) {
				names = append(names, word.FindAllString(m[1], -1)...)
			}
		}
		for _, name := range source.FindAllString(text, -1) {
			isPrinted := strings.Contains(text, "```go\n// "+name+"\n") // the document has the file itself
			if !isPrinted && !strings.Contains(sources.String(), "/"+name+"\n") {
				t.Errorf("%s names %s, which does not exist", file, name)
			}
		}
		for _, name := range names {
			if _, err := fs.Stat(root, path.Clean(name)); err != nil && !words[name] {
				t.Errorf("%s names %s, which does not exist", file, name)
			}
		}
	}
}

// docs/upstream.md describes the versions of the libraries in go.mod. After an upgrade, check whether its statements are still true.
func TestUpstreamHasCurrentVersions(t *testing.T) {
	t.Parallel()
	doc, err := os.ReadFile("../../docs/upstream.md")
	if err != nil {
		t.Fatal(err)
	}
	mod, err := os.ReadFile("../../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	found := version.FindAllStringSubmatch(string(doc), -1)
	for _, m := range found {
		if !strings.Contains(strings.ToLower(string(mod)), strings.ToLower(m[1])) {
			t.Errorf("docs/upstream.md describes %s, but go.mod has another version: check the statements, and correct the version", m[1])
		}
	}
	if len(found) == 0 {
		t.Error("docs/upstream.md names no version")
	}
}
