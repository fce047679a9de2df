package command_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node/internal/command"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
	"golang.org/x/sys/unix"
)

func TestWatchCommand(t *testing.T) {
	cluster := nodetest.Start(t, nil)
	db, err := client.New(client.Config{URLs: []string{cluster.URL}, Timeout: harness.WaitTimeout})
	if err != nil {
		t.Fatal(err)
	}

	for name, test := range map[string]func(watchTest){
		"json tells a missing key from an empty one": testWatchJSON,
		"one state at most waits in a pipe":          testWatchSlowReader,
		"it exits if its reader has left":            testWatchReaderLeaves,
		"exec runs with the newest state":            testExecNewestState,
		"exec sees its own writes":                   testExecOwnWrites,
		"exec retries a failed command":              testExecRetries,
		"exec stops its command":                     testExecStops,
		"max-staleness reports an outage":            testMaxStaleness,
		"bad options are rejected":                   testWatchBadOptions,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(watchTest{t, cluster.URL, db})
		})
	}
}

type watchTest struct {
	*testing.T
	url string
	db  *client.Client
}

func (t watchTest) do(ops ...client.Op) {
	t.Helper()
	if _, err := t.db.Do(t.Context(), ops...); err != nil {
		t.Fatal(err)
	}
}

func (t watchTest) put(key, value string) { t.do(client.Put(key, value, 0)) }

// watch starts "kv watch", and kills it if the test takes too long.
func (t watchTest) watch(args ...string) *process {
	p := start(t.T, t.url, append([]string{"kv", "watch"}, args...)...)
	timeout := time.AfterFunc(harness.WaitTimeout, func() { _ = p.cmd.Process.Kill() })
	t.Cleanup(func() { timeout.Stop() })
	return p
}

var etagRE = regexp.MustCompile(`"\\"\d+\\""`)

func (t watchTest) wantLines(p *process, want ...string) {
	t.Helper()
	for _, line := range want {
		if got := etagRE.ReplaceAllString(p.line(), "ETAG"); got != line {
			t.Fatalf("%q printed %q, want %q", p.cmd.Args[1:], got, line)
		}
	}
}

// gate returns a shell command that blocks until open is called.
func (t watchTest) gate() (script string, open func()) {
	path := t.TempDir() + "/gate"
	if err := unix.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return "read _ < '" + path + "'", func() { fmt.Fprintln(f) }
}

func testWatchJSON(t watchTest) {
	key, list := t.watch("--json", "json/a"), t.watch("--prefix", "json/", "--json")
	t.wantLines(key, `{"key":"json/a","found":false}`)
	t.wantLines(list, `{"items":[]}`)

	t.do(client.Put("json/a", "", 0), client.Put("json/ab", "\xff", 0))
	empty := `{"key":"json/a","found":true,"value":"","etag":ETAG}`
	t.wantLines(key, empty)
	t.wantLines(list, `{"items":[`+empty+`,{"key":"json/ab","found":true,"value_base64":"/w==","etag":ETAG}]}`)
}

func testWatchSlowReader(t watchTest) {
	t.put("slow/a", "0")
	key, list := t.watch("slow/a"), t.watch("--prefix", "slow/")
	t.wantLines(key, "0")
	t.wantLines(list, "slow/a\t0", "")

	// A prompt reader shows that the commands have had the time to print each state.
	prompt := t.watch("slow/a")
	t.wantLines(prompt, "0")
	const last = "30"
	for i := 1; i <= 30; i++ {
		t.put("slow/a", fmt.Sprint(i))
		t.wantLines(prompt, fmt.Sprint(i))
	}

	for _, p := range []*process{key, list} {
		var outdated []string
		for line := p.line(); !strings.HasSuffix(line, last); line = p.line() {
			if line != "" {
				outdated = append(outdated, line)
			}
		}
		if len(outdated) > 2 { // the one in the pipe, and one from just before the last write arrived
			t.Errorf("%q printed the outdated states %q", p.cmd.Args[1:], outdated)
		}
	}
}

func TestUnreadOutputIsDetected(t *testing.T) {
	t.Parallel()
	harness.RequireSendQueueSize(t)
	for kind, create := range map[string]func() ([2]int, error){
		"pipe":   func() (fds [2]int, err error) { err = unix.Pipe2(fds[:], unix.O_CLOEXEC); return fds, err },
		"socket": func() ([2]int, error) { return unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0) },
	} {
		fds, err := create()
		if err != nil {
			t.Fatal(err)
		}
		r, w := os.NewFile(uintptr(fds[0]), kind), os.NewFile(uintptr(fds[1]), kind)

		fmt.Fprintln(w, "state")
		if !command.HasUnreadOutput(w) {
			t.Errorf("%s: no unread output after a write", kind)
		}
		_, _ = bufio.NewReader(r).ReadString('\n')
		if command.HasUnreadOutput(w) {
			t.Errorf("%s: unread output after it was read", kind)
		}
		r.Close()
		w.Close()
	}
}

func testWatchReaderLeaves(t watchTest) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "kv", "watch", "--prefix", "left/")
	cmd.Env, cmd.Stdout = childEnv(t.url), w
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer time.AfterFunc(harness.WaitTimeout, func() { _ = cmd.Process.Kill() }).Stop()

	harness.Until(t, "the first state to wait in the pipe", func() bool { return command.HasUnreadOutput(w) })
	r.Close()
	w.Close()
	t.put("left/a", "1")

	_ = cmd.Wait()
	if got := cmd.ProcessState.Sys().(syscall.WaitStatus).Signal(); got != syscall.SIGPIPE {
		t.Errorf("the command ended with %v, want SIGPIPE", cmd.ProcessState)
	}
}

func testExecNewestState(t watchTest) {
	wait, open := t.gate()
	t.put("newest/a", "two\nlines")
	p := t.watch("newest/a", "--exec", "cat; echo; "+wait+"; echo done")
	t.wantLines(p, "two", "lines")

	for i := range 10 {
		t.put("newest/a", fmt.Sprint(i))
	}
	open()
	open()
	t.wantLines(p, "done", "9", "done")
}

// slowBody delays each part of a response.
type slowBody struct{ io.ReadCloser }

func (b slowBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	time.Sleep(200 * time.Millisecond)
	return n, err
}

// The command deletes two jobs, one after the other, and the news of that is slow to arrive. It also has
// to find the cluster through --url.
func testExecOwnWrites(t watchTest) {
	target, _ := url.Parse(t.url)
	forward := httputil.NewSingleHostReverseProxy(target)
	forward.ModifyResponse = func(resp *http.Response) error {
		if resp.Request.URL.Query().Has("wait") {
			resp.Body = slowBody{resp.Body}
		}
		return nil
	}
	proxy := httptest.NewServer(forward)
	t.Cleanup(proxy.Close)

	t.url = "127.0.0.1:0"
	script := `while read -r job _; do echo "$job"; '` + os.Args[0] + `' kv delete "$job"; done; echo done`
	p := t.watch("--url", proxy.URL, "--prefix", "jobs/", "--exec", script)
	t.wantLines(p, "done")
	for range 2 {
		t.do(client.Put("jobs/1", "x", 0), client.Put("jobs/2", "x", 0))
		t.wantLines(p, "jobs/1", "jobs/2", "done", "done")
	}
}

func testExecRetries(t watchTest) {
	t.put("retry/a", "1")
	marker := t.TempDir() + "/failed"
	p := t.watch("--prefix", "retry/", "--exec", fmt.Sprintf(`cat; [ -e '%s' ] || { : > '%[1]s'; exit 3; }; echo done`, marker))
	t.wantLines(p, "retry/a\t1", "retry/a\t1", "done")
}

func testExecStops(t watchTest) {
	wait, _ := t.gate()
	p := t.watch("stop/a", "--exec", "(echo started; "+wait+"); echo finished")
	t.wantLines(p, "started")
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	p.wantExit(0, "")
}

func testMaxStaleness(t watchTest) {
	target, _ := url.Parse(t.url)
	forward := httputil.NewSingleHostReverseProxy(target)
	var down atomic.Bool
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if down.Load() {
			<-r.Context().Done()
			return
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)

	// This one has the same limit but no outage, and starts first.
	healthy := t.watch("--max-staleness", "3s", "stale/a")
	t.wantLines(healthy, "")

	t.url = proxy.URL
	wait, _ := t.gate()
	cutOff := []*process{
		t.watch("--max-staleness", "3s", "stale/a"),
		t.watch("--max-staleness", "3s", "--prefix", "stale/"),
		t.watch("--max-staleness", "3s", "--prefix", "stale/", "--exec", "echo; "+wait),
	}
	for _, p := range cutOff {
		t.wantLines(p, "")
	}
	down.Store(true)
	proxy.CloseClientConnections()

	for _, p := range append(cutOff, t.watch("--max-staleness", "1s", "--prefix", "stale/")) {
		p.wantExit(1, "")
	}
	t.put("stale/a", "1")
	t.wantLines(healthy, "1")
}

func testWatchBadOptions(t watchTest) {
	for _, option := range [][]string{{"--exec", " "}, {"--max-staleness", "0s"}} {
		var stderr strings.Builder
		startWithStderr(t.T, t.url, &stderr, append([]string{"kv", "watch", "a"}, option...)...).wantExit(1, "")
		if !strings.Contains(stderr.String(), option[0]+" is ") {
			t.Errorf("%q: stderr = %q, want it to name the option", option, &stderr)
		}
	}
}
