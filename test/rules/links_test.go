package rules

import (
	"cmp"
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
	// relativeLinkRE matches a link or image whose URL has no scheme.
	relativeLinkRE = regexp.MustCompile(`(?:\]\(|src=")([^):"]+)[)"]`)
	// installedLinkRE matches the URL of a document installed by the OS package.
	installedLinkRE = regexp.MustCompile(`file:///usr/share/doc/dengine/(\S+)`)
	// quotedHeadingRE matches a message's reference to a section, with or without quotation marks.
	quotedHeadingRE = regexp.MustCompile(`(?:"([\w ]+)\\?"|see ([A-Z]\w+)) in (docs/\S+\.md)`)
	headingRE       = regexp.MustCompile(`(?m)^#+ (.*)$`)
	nonAnchorCharRE = regexp.MustCompile(`[^\pL\pN _-]`)
)

// Every relative link in the docs must point to an existing file, and any anchor must match a
// heading.
func TestMarkdownLinksResolve(t *testing.T) {
	t.Parallel()
	root := os.DirFS("../..")
	eachFile(t, func(file string, text []byte) {
		if path.Ext(file) == ".md" {
			checkLinks(t, root, file, string(text))
		}
	})
}

// Links must also resolve within the documents installed by the OS package. This includes links
// from the alert rules and systemd units.
func TestLinksInInstalledDocsResolve(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	out, err := exec.Command("../../deploy/package/documents.sh", dir).CombinedOutput()
	if err != nil {
		t.Fatalf("documents.sh: %v\n%s", err, out)
	}

	installed := os.DirFS(dir)
	numLinks := 0
	eachFile(t, func(file string, text []byte) {
		_, err := fs.Stat(installed, file)
		if err == nil && path.Ext(file) == ".md" {
			checkLinks(t, installed, file, string(text))
		}
		if !strings.HasPrefix(file, "deploy/") {
			return
		}
		for _, target := range firstGroups(installedLinkRE, string(text)) {
			numLinks++
			checkTarget(t, installed, file, target)
		}
	})

	if numLinks == 0 {
		t.Error("found no links to installed documents in deploy/")
	}
}

// Operators follow these references during an outage, so a section must not move without its messages.
func TestSectionsNamedInMessagesExist(t *testing.T) {
	t.Parallel()
	root := os.DirFS("../..")
	numReferences := 0
	eachFile(t, func(file string, text []byte) {
		if path.Ext(file) != ".go" {
			return
		}
		for _, match := range quotedHeadingRE.FindAllStringSubmatch(string(text), -1) {
			numReferences++
			checkTarget(t, root, file, match[3]+"#"+anchorFor(cmp.Or(match[1], match[2])))
		}
	})

	if numReferences == 0 {
		t.Error("found no references to sections in the Go files")
	}
}

// checkLinks verifies the relative links in a Markdown file.
func checkLinks(t *testing.T, root fs.FS, file, text string) {
	t.Helper()
	for _, target := range firstGroups(relativeLinkRE, codeBlockRE.ReplaceAllString(text, "")) {
		if strings.HasPrefix(target, "#") {
			target = path.Base(file) + target
		}
		checkTarget(t, root, file, path.Join(path.Dir(file), target))
	}
}

// checkTarget verifies that target, a path with an optional "#anchor", exists under root. source is
// the file that contains the link.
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
	if err != nil || !slices.Contains(headingAnchors(string(text)), anchor) {
		t.Errorf("%s links to %s, but that file has no such heading", source, target)
	}
}

// headingAnchors returns the anchors that GitHub generates for a Markdown document's headings.
func headingAnchors(text string) (anchors []string) {
	for _, title := range firstGroups(headingRE, codeBlockRE.ReplaceAllString(text, "")) {
		anchors = append(anchors, anchorFor(title))
	}
	return anchors
}

func anchorFor(title string) string {
	return strings.ReplaceAll(nonAnchorCharRE.ReplaceAllString(strings.ToLower(title), ""), " ", "-")
}
