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
	wordRE       = regexp.MustCompile(`\w+(?:-\w+)*`)
	inlineCodeRE = regexp.MustCompile("`([^`\n]+)`")
	codeBlockRE  = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	versionRE    = regexp.MustCompile(`(?m)^## (\S+ v?\d\S*)$`)

	goFileRE      = regexp.MustCompile(`\b[\w/]+\.go\b`)
	projectPathRE = regexp.MustCompile(
		`^(?:bench|client|cmd|deploy|docs|examples|healthcheck|internal|launcher|lb|node|test|testdata)/[\w./-]*$`,
	)
	// goNameRE matches identifiers that contain a capital letter, such as Open and kv.Machine,
	// optionally followed by arguments.
	goNameRE     = regexp.MustCompile(`^((?:\w+\.)*[A-Za-z]*[A-Z][a-z]\w*(?:\.\w+)*)(?:\(.*\))?$`)
	commandRE    = regexp.MustCompile(`\bdengine-(?:node|lb|up) [^|;&\n` + "`" + `]*`)
	flagRE       = regexp.MustCompile(`(?:^| )--(\w[\w-]*)`)
	settingRE    = regexp.MustCompile(`^([a-z]+(?:[-_][a-z]+)+)(?: = .*)?$`)
	envVarRE     = regexp.MustCompile(`\bDENGINE_(\w+)`)
	makeTargetRE = regexp.MustCompile("(?:`|\\$ )make ([a-z][\\w-]*)")
)

// externalNames lists names that the docs may mention even though they are not in the repository.
// They either belong to other projects or refer to files created at run time.
var externalNames = strings.Fields(`--data-binary --preload --timeout-graceful-shutdown post_fork EarlyHints MemoryMax dengine-nodes
	--enable-threads --lazy-apps subPath file_server primary_start_timeout synchronous_mode openapi-typescript
	MonotonicLogStore bench/results/chaos.jsonl bench/results/reads.some.json`)

// repoIndex holds the project's Markdown files and everything that they can refer to.
type repoIndex struct {
	root      fs.FS
	documents map[string]string // keyed by path
	goFiles   string            // one path per line, each with a leading slash
	makefiles string
	words     map[string]bool // words found in non-Markdown files, excluding Go comments
}

func indexRepo(t *testing.T) *repoIndex {
	t.Helper()
	r := &repoIndex{root: os.DirFS("../.."), documents: make(map[string]string), words: make(map[string]bool)}
	err := fs.WalkDir(r.root, ".", func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", "bin", "dist", "node_modules", "results"}, entry.Name()) {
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
		case ".yml", ".yaml", ".cfg", ".conf", ".service", ".sh", ".js", ".ts", ".py":
			r.addWords(string(text))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func (r *repoIndex) addCode(text []byte) {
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

func (r *repoIndex) addWords(text string) {
	for _, w := range wordRE.FindAllString(text, -1) {
		r.words[w] = true
	}
}

func (r *repoIndex) hasFile(name string) bool {
	_, err := fs.Stat(r.root, path.Clean(name))
	return err == nil
}

// hasSetting reports whether name appears in the code, either verbatim or converted to a flag name.
func (r *repoIndex) hasSetting(name string) bool {
	return r.words[name] || r.words[strings.ReplaceAll(strings.ToLower(name), "_", "-")]
}

// firstGroups returns the first capture group of every match.
func firstGroups(pattern *regexp.Regexp, text string) (groups []string) {
	for _, match := range pattern.FindAllStringSubmatch(text, -1) {
		groups = append(groups, match[1])
	}
	return groups
}

// Every file, package, function, setting and make target mentioned in the docs must exist.
func TestDocsHaveNoStaleReferences(t *testing.T) {
	t.Parallel()
	r := indexRepo(t)

	for file, text := range r.documents {
		if strings.HasPrefix(text, "<!-- Generated") {
			continue // generated from the programs' own output
		}
		check := func(kind, name string, exists bool) {
			if !exists && !slices.Contains(externalNames, name) {
				t.Errorf("%s mentions %s %s, which does not exist", file, kind, name)
			}
		}

		for _, name := range goFileRE.FindAllString(text, -1) {
			inline := strings.Contains(text, "```go\n// "+name+"\n") // the file is listed in the document itself
			check("file", name, inline || strings.Contains(r.goFiles, "/"+name+"\n"))
		}
		for _, name := range firstGroups(makeTargetRE, text) {
			check("make target", name, strings.Contains(r.makefiles, "\n"+name+":"))
		}
		for _, name := range firstGroups(envVarRE, text) {
			check("variable", "DENGINE_"+name, r.words["DENGINE_"+name] || r.hasSetting(name))
		}

		commands := commandRE.FindAllString(text, -1)
		for _, code := range firstGroups(inlineCodeRE, codeBlockRE.ReplaceAllString(text, "")) {
			if strings.HasPrefix(code, "--") {
				commands = append(commands, code)
			}
			if projectPathRE.MatchString(code) {
				check("path", code, r.hasFile(code) || r.hasFile(path.Join(path.Dir(file), code)))
			}
			for _, name := range firstGroups(settingRE, code) {
				metric := strings.TrimPrefix(name, "dengine_lb_") // the prefix is added at run time
				check("setting, metric or error code", name, r.hasSetting(name) || r.words[metric])
			}
			for _, name := range firstGroups(goNameRE, code) {
				for part := range strings.SplitSeq(name, ".") {
					check("Go name", name, r.words[part])
				}
			}
		}

		for _, name := range firstGroups(flagRE, strings.Join(commands, " ")) {
			check("flag", "--"+name, r.words[name])
		}
	}
}

// docs/internals/libraries.md describes specific library versions. This test is a reminder to review
// it after upgrading a dependency.
func TestDocumentedLibraryVersionsMatchGoMod(t *testing.T) {
	t.Parallel()
	doc, err := os.ReadFile("../../docs/internals/libraries.md")
	if err != nil {
		t.Fatal(err)
	}
	mod, err := os.ReadFile("../../go.mod")
	if err != nil {
		t.Fatal(err)
	}

	found := versionRE.FindAllStringSubmatch(string(doc), -1)
	for _, m := range found {
		if !strings.Contains(strings.ToLower(string(mod)), strings.ToLower(m[1])) {
			t.Errorf("docs/internals/libraries.md describes %s, but go.mod has a different version; review and update the page", m[1])
		}
	}
	if len(found) == 0 {
		t.Error("found no library versions in docs/internals/libraries.md")
	}
}
