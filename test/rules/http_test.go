package rules

import (
	"path"
	"regexp"
	"strings"
	"testing"
)

// httpRules lists patterns that are banned from production code. See docs/internals/libraries.md for
// background on fasthttp.
var httpRules = []struct {
	forbidden *regexp.Regexp
	example   string // sample code that the pattern must match
	except    string // directory that is exempt from the rule
	reason    string
}{
	{regexp.MustCompile(`\b(fast)?http\.Server\{|\bAccept4\(`), "fasthttp.Server{}", "internal/http/httpserver",
		"use package httpserver, which enforces limits and strict validation"},
	{regexp.MustCompile(`http\.ReadRequest|Request\.(Header\.)?Read\(`), "http.ReadRequest(r)", "internal/http/httpserver",
		"use package httpserver, which validates every request"},
	{regexp.MustCompile(`(?i)\.(epoll(create|wait|ctl)|kqueue|kevent)`), "unix.EpollWait(fd, events, -1)", "",
		"use a goroutine per connection and leave polling to the Go runtime"},
	{regexp.MustCompile(`\.(PostBody|PostArgs|FormValue|MultipartForm)\(|[rR]eq(uest)?\.Body\w*\(\)`), "ctx.PostBody()", "",
		"fasthttp would read a streamed body of any length into memory: use Exchange.Buffer"},
	{regexp.MustCompile(`\bfast\.(Shutdown|Serve\(|ListenAndServe)|ShutdownWithContext`), "s.fast.Shutdown()", "",
		"fasthttp closes idle connections while requests arrive: use httpserver.Server.Shutdown"},
	{regexp.MustCompile(`fasthttp\.(Do\w*\(|(Host|Pipeline|LB)?Client\{)`), "fasthttp.HostClient{}", "",
		"fasthttp's clients retry requests and do not report whether a request was sent: use package pool"},
}

func TestProductionCodeAvoidsBannedHTTPFunctions(t *testing.T) {
	productionRE := regexp.MustCompile(`^(cmd|node|lb|internal/(admin|http|protocol|network/sock)|healthcheck)/`)
	for _, rule := range httpRules {
		if !rule.forbidden.MatchString(rule.example) {
			t.Errorf("pattern %s misses the banned code %s", rule.forbidden, rule.example)
		}

		eachFile(t, func(file string, text []byte) {
			isCode := path.Ext(file) == ".go" && !strings.HasSuffix(file, "_test.go")
			if !isCode || !productionRE.MatchString(file) || path.Dir(file) == rule.except {
				return
			}
			if found := rule.forbidden.Find(text); found != nil {
				t.Errorf("%s contains %q: %s", file, found, rule.reason)
			}
		})
	}
}
