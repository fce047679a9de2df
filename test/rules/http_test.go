package rules

import (
	"path"
	"regexp"
	"strings"
	"testing"
)

// Each client connection has one owner, and each request one reader.
func TestOneHTTPServer(t *testing.T) {
	for _, rule := range []struct {
		directory string // that the rule is for
		except    string // the only directory where the code may be
		forbidden *regexp.Regexp
		why       string
	}{
		{"", "internal/httpserver", regexp.MustCompile(`\b(fast)?http\.Server\{|\bAccept4\(`), "package httpserver makes the HTTP servers, with limits and strict validation"},
		{"", "internal/httpserver", regexp.MustCompile(`http\.ReadRequest|Request\.(Header\.)?Read\(`), "http1.Head is the only reader of requests"},
	} {
		eachFile(t, func(file string, text []byte) {
			dir := path.Dir(file)
			switch {
			case !strings.HasPrefix(dir+"/", rule.directory) || dir == rule.except, path.Ext(file) != ".go" || strings.HasSuffix(file, "_test.go"),
				!regexp.MustCompile(`^(cmd|node|lb|internal/(admin|http1|mux|httpserver)|healthcheck)/`).MatchString(file):
				return
			}
			if found := rule.forbidden.Find(text); found != nil {
				t.Errorf("%s has %q: %s", file, found, rule.why)
			}
		})
	}
}
