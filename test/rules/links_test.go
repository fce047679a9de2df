package rules

import (
	"io/fs"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	// relativeLink matches a link or a picture whose address has no scheme.
	relativeLink = regexp.MustCompile(`(?:\]\(|src=")([^):"]+)[)"]`)
	// installedLink matches the address of a document on a host with the package.
	installedLink = regexp.MustCompile(`file:///usr/share/doc/dengine/(\S+)`)
	heading       = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnchor   = regexp.MustCompile(`[^\pL\pN _-]`)
)

// Each link in a document leads to a file of the repository, and to a heading if it names one.
func TestLinks(t *testing.T) {
	t.Parallel()
	root := os.DirFS("../..")
	eachFile(t, func(file string, text []byte) {
		if path.Ext(file) == ".md" {
			checkLinks(t, root, file, string(text))
		}
	})
}

// The same holds among the documents that the package installs, and for the addresses of these
// documents in the alerts and the systemd units.
func TestLinksInThePackage(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	out, err := exec.Command("../../deploy/package/documents.sh", dir).CombinedOutput()
	if err != nil {
		t.Fatalf("documents.sh: %v\n%s", err, out)
	}
	installed := os.DirFS(dir)
	addresses := 0
	eachFile(t, func(file string, text []byte) {
		_, err := fs.Stat(installed, file)
		if err == nil && path.Ext(file) == ".md" {
			checkLinks(t, installed, file, string(text))
		}
		if !strings.HasPrefix(file, "deploy/") {
			return
		}
		for _, target := range firstGroups(installedLink, string(text)) {
			addresses++
			checkTarget(t, installed, file, target)
		}
	})
	if addresses == 0 {
		t.Error("no file in deploy/ has the address of an installed document")
	}
}

// checkLinks checks the relative links in the text of a Markdown file.
func checkLinks(t *testing.T, root fs.FS, file, text string) {
	t.Helper()
	for _, target := range firstGroups(relativeLink, block.ReplaceAllString(text, "")) {
		if strings.HasPrefix(target, "#") {
			target = path.Base(file) + target
		}
		checkTarget(t, root, file, path.Join(path.Dir(file), target))
	}
}

// checkTarget checks that root has the target of a link in the file source. The target is a path,
// with or without "#" and an anchor.
func checkTarget(t *testing.T, root fs.FS, source, target string) {
	t.Helper()
	file, anchor, hasAnchor := strings.Cut(target, "#")
	if _, err := fs.Stat(root, file); err != nil {
		t.Errorf("%s links to %s, which does not exist", source, file)
		return
	}
	if !hasAnchor {
		return
	}
	text, err := fs.ReadFile(root, file)
	if err != nil || !slices.Contains(anchorsOf(string(text)), anchor) {
		t.Errorf("%s links to %s, but that file has no such heading", source, target)
	}
}

// anchorsOf returns the anchors that GitHub gives the headings of a Markdown text.
func anchorsOf(text string) (anchors []string) {
	for _, title := range firstGroups(heading, block.ReplaceAllString(text, "")) {
		title = notInAnchor.ReplaceAllString(strings.ToLower(title), "")
		anchors = append(anchors, strings.ReplaceAll(title, " ", "-"))
	}
	return anchors
}
