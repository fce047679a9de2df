package rules

import (
	"path"
	"regexp"
	"strings"
	"testing"
)

// httpRules forbid code in the programs. docs/internals/upstream.md describes the behaviour of fasthttp.
var httpRules = []struct {
	forbidden *regexp.Regexp
	example   string // of what the expression finds
	except    string // the only directory where the code may be
	why       string
}{
	{regexp.MustCompile(`\b(fast)?http\.Server\{|\bAccept4\(`), "fasthttp.Server{}", "internal/http/httpserver",
		"package httpserver makes the HTTP servers, with limits and strict validation"},
	{regexp.MustCompile(`http\.ReadRequest|Request\.(Header\.)?Read\(`), "http.ReadRequest(r)", "internal/http/httpserver",
		"package httpserver validates each request that it reads"},
	{regexp.MustCompile(`(?i)\.(epoll(create|wait|ctl)|kqueue|kevent)`), "unix.EpollWait(fd, events, -1)", "",
		"connections wait in Go's poller, each in a goroutine"},
	{regexp.MustCompile(`\.(PostBody|PostArgs|FormValue|MultipartForm)\(|[rR]eq(uest)?\.Body\w*\(\)`), "ctx.PostBody()", "",
		"fasthttp would read a streamed body of any length into memory: use Exchange.Buffer"},
	{regexp.MustCompile(`\bfast\.(Shutdown|Serve\(|ListenAndServe)|ShutdownWithContext`), "s.fast.Shutdown()", "",
		"fasthttp closes idle connections while requests arrive: use httpserver.Server.Shutdown"},
	{regexp.MustCompile(`fasthttp\.(Do\w*\(|(Host|Pipeline|LB)?Client\{)`), "fasthttp.HostClient{}", "",
		"the clients of fasthttp repeat requests, and do not tell whether a request was sent: use package pool"},
}

func TestUseOfHTTP(t *testing.T) {
	inPrograms := regexp.MustCompile(`^(cmd|node|lb|internal/(admin|http1|mux|httpserver|protocol|sock)|healthcheck)/`)
	for _, rule := range httpRules {
		if !rule.forbidden.MatchString(rule.example) {
			t.Errorf("%s does not find %s", rule.forbidden, rule.example)
		}
		eachFile(t, func(file string, text []byte) {
			isCode := path.Ext(file) == ".go" && !strings.HasSuffix(file, "_test.go")
			if !isCode || !inPrograms.MatchString(file) || path.Dir(file) == rule.except {
				return
			}
			if found := rule.forbidden.Find(text); found != nil {
				t.Errorf("%s has %q: %s", file, found, rule.why)
			}
		})
	}
}
