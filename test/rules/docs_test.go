package rules

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	word    = regexp.MustCompile(`\w+(?:-\w+)*`)
	quoted  = regexp.MustCompile("`([^`\n]+)`")
	block   = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	version = regexp.MustCompile(`(?m)^## (\S+ v?\d\S*)$`)

	goFile      = regexp.MustCompile(`\b[\w/]+\.go\b`)
	projectPath = regexp.MustCompile(`^(?:bench|client|cmd|deploy|docs|examples|healthcheck|internal|launcher|lb|node|test|testdata)/[\w./-]*$`)
	// goName matches names with a capital letter, such as Open, kv.Machine and takeUnread().
	goName     = regexp.MustCompile(`^((?:\w+\.)*[A-Za-z]*[A-Z][a-z]\w*(?:\.\w+)*)(?:\(.*\))?$`)
	ourCommand = regexp.MustCompile(`\bdengine-(?:node|lb|up) [^|;&\n` + "`" + `]*`)
	flagName   = regexp.MustCompile(`(?:^| )--(\w[\w-]*)`)
	setting    = regexp.MustCompile(`^([a-z]+(?:[-_][a-z]+)+)(?: = .*)?$`)
	variable   = regexp.MustCompile(`\bDENGINE_(\w+)`)
	makeTarget = regexp.MustCompile("(?:`|\\$ )make ([a-z][\\w-]*)")
)

// foreignNames are names that documents use, and that the tree does not have: those of other
// programs and libraries, and files that only a run creates.
var foreignNames = strings.Fields(`--data-binary --preload post_fork EarlyHints MemoryMax dengine-nodes
	lb/backendcount_test.go bench/results/chaos.jsonl bench/results/reads.some.json`)

// tree has the documents of the project, and what they can name.
type tree struct {
	root      fs.FS
	documents map[string]string // by path
	goFiles   string            // the path of each file, between a slash and a newline
	makefiles string
	words     map[string]bool // of all other files, without the comments of Go code
}

func readTree(t *testing.T) *tree {
	r := &tree{root: os.DirFS("../.."), documents: make(map[string]string), words: make(map[string]bool)}
	err := fs.WalkDir(r.root, ".", func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", "bin", "dist", "results"}, entry.Name()) {
			return fs.SkipDir
		}
		r.addWords(entry.Name())
		if !entry.Type().IsRegular() {
			return nil
		}
		text, err := fs.ReadFile(r.root, file)
		switch path.Ext(file) {
		case "":
			if entry.Name() == "Makefile" {
				r.makefiles += string(text)
			}
		case ".md":
			r.documents[file] = string(text)
		case ".go":
			r.goFiles += "/" + file + "\n"
			r.addCode(text)
		case ".yml", ".yaml", ".cfg", ".conf", ".service", ".sh", ".js", ".py":
			r.addWords(string(text))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func (r *tree) addCode(text []byte) {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(text)), text, nil, 0)
	for {
		_, kind, literal := s.Scan()
		if kind == token.EOF {
			return
		}
		r.addWords(literal)
	}
}

func (r *tree) addWords(text string) {
	for _, w := range word.FindAllString(text, -1) {
		r.words[w] = true
	}
}

func (r *tree) hasFile(name string) bool {
	_, err := fs.Stat(r.root, path.Clean(name))
	return err == nil
}

// hasSetting reports whether the code has a name, or the flag for a key or a variable of this name.
func (r *tree) hasSetting(name string) bool {
	return r.words[name] || r.words[strings.ReplaceAll(strings.ToLower(name), "_", "-")]
}

// firstGroups returns the first group of each match.
func firstGroups(pattern *regexp.Regexp, text string) (groups []string) {
	for _, match := range pattern.FindAllStringSubmatch(text, -1) {
		groups = append(groups, match[1])
	}
	return groups
}

// The files, packages, functions, settings and make targets that documents name exist.
func TestDocumentsNameWhatExists(t *testing.T) {
	t.Parallel()
	r := readTree(t)
	for file, text := range r.documents {
		if strings.HasPrefix(text, "<!-- Generated") {
			continue // the programs have printed these names themselves
		}
		check := func(kind, name string, exists bool) {
			if !exists && !slices.Contains(foreignNames, name) {
				t.Errorf("%s names the %s %s, which does not exist", file, kind, name)
			}
		}
		for _, name := range goFile.FindAllString(text, -1) {
			isPrinted := strings.Contains(text, "```go\n// "+name+"\n") // the document has the file itself
			check("file", name, isPrinted || strings.Contains(r.goFiles, "/"+name+"\n"))
		}
		for _, name := range firstGroups(makeTarget, text) {
			check("make target", name, strings.Contains(r.makefiles, "\n"+name+":"))
		}
		for _, name := range firstGroups(variable, text) {
			check("variable", "DENGINE_"+name, r.words["DENGINE_"+name] || r.hasSetting(name))
		}
		commands := ourCommand.FindAllString(text, -1)
		for _, code := range firstGroups(quoted, block.ReplaceAllString(text, "")) {
			if strings.HasPrefix(code, "--") {
				commands = append(commands, code)
			}
			if projectPath.MatchString(code) {
				check("path", code, r.hasFile(code) || r.hasFile(path.Join(path.Dir(file), code)))
			}
			for _, name := range firstGroups(setting, code) {
				metric := strings.TrimPrefix(name, "dengine_lb_") // the code adds this prefix
				check("setting, metric or error code", name, r.hasSetting(name) || r.words[metric])
			}
			for _, name := range firstGroups(goName, code) {
				for part := range strings.SplitSeq(name, ".") {
					check("Go name", name, r.words[part])
				}
			}
		}
		for _, name := range firstGroups(flagName, strings.Join(commands, " ")) {
			check("flag", "--"+name, r.words[name])
		}
	}
}

// docs/internals/upstream.md describes the versions of the libraries in go.mod. After an upgrade, check whether its statements are still true.
func TestUpstreamHasCurrentVersions(t *testing.T) {
	t.Parallel()
	doc, err := os.ReadFile("../../docs/internals/upstream.md")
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
			t.Errorf("docs/internals/upstream.md describes %s, but go.mod has another version: check the statements, and correct the version", m[1])
		}
	}
	if len(found) == 0 {
		t.Error("docs/internals/upstream.md names no version")
	}
}
