package redis

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/dengine/dengine/test/harness"
)

// Guide is the page that has the settings, relative to the repository's root.
const Guide = "docs/guides/redis.md"

// guideFile returns the code block of the guide that starts with a comment naming the file, after
// replacing each old string with its new one.
func guideFile(t harness.T, root, name string, oldnew ...string) string {
	t.Helper()
	guide, err := os.ReadFile(filepath.Join(root, Guide))
	if err != nil {
		t.Fatal(err)
	}

	block := regexp.MustCompile("(?s)```\\w+\n# " + regexp.QuoteMeta(name) + "\n(.*?)```").FindSubmatch(guide)
	if block == nil {
		t.Fatalf("%s does not list %s", Guide, name)
	}
	return strings.NewReplacer(oldnew...).Replace(string(block[1]))
}
