package command_test

import (
	"bufio"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
)

// A process is a copy of the test binary running as dengine-node.
type process struct {
	t      *testing.T
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stdout *bufio.Reader
}

// childEnv returns an environment that makes the test binary act as dengine-node and connect to
// url.
func childEnv(url string) []string {
	return append(os.Environ(), "DENGINE_NODE_TEST_AS_PROGRAM=1", "DENGINE_URL="+url, "GORACE=atexit_sleep_ms=0")
}

func start(t *testing.T, url string, args ...string) *process {
	t.Helper()
	return startWithStderr(t, url, t.Output(), args...)
}

// startWithStderr is like start, but sends the process's stderr to the given writer.
func startWithStderr(t *testing.T, url string, stderr io.Writer, args ...string) *process {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = childEnv(url)
	cmd.Stderr = stderr
	stdin, _ := cmd.StdinPipe()
	stdout, _ := cmd.StdoutPipe()

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	return &process{t, cmd, stdin, bufio.NewReader(stdout)}
}

func (p *process) line() string {
	p.t.Helper()
	line, err := p.stdout.ReadString('\n')
	if err != nil {
		p.t.Fatalf("%q: reading a line of output: %v", p.cmd.Args[1:], err)
	}
	return strings.TrimSuffix(line, "\n")
}

// wantExit waits for the process to exit, then checks its status and remaining output. It reads
// stdout to EOF, so it also waits for any children.
func (p *process) wantExit(status int, output string) {
	p.t.Helper()
	got, _ := io.ReadAll(p.stdout)
	_ = p.cmd.Wait()
	if code := p.cmd.ProcessState.ExitCode(); code != status {
		p.t.Errorf("%q: exit status = %d, want %d", p.cmd.Args[1:], code, status)
	}
	if string(got) != output {
		p.t.Errorf("%q: output = %q, want %q", p.cmd.Args[1:], got, output)
	}
}

// startLossyProxy starts a reverse proxy. Whenever drop returns true, the proxy simulates a lost
// response by changing the status to 502.
func startLossyProxy(t *testing.T, targetURL string, drop func() bool) *httptest.Server {
	target, _ := url.Parse(targetURL)
	forward := httputil.NewSingleHostReverseProxy(target)
	forward.ModifyResponse = func(r *http.Response) error {
		if drop() {
			r.StatusCode = http.StatusBadGateway
		}
		return nil
	}

	server := httptest.NewServer(forward)
	t.Cleanup(server.Close)
	return server
}

func TestKVAndLockCommandsWorkAgainstRunningCluster(t *testing.T) {
	cluster := nodetest.Start(t, nil)
	for name, test := range map[string]func(*testing.T, *nodetest.Cluster){
		"kv verbs return the documented output and status": testVerbs,
		"watch prints every change":                        testWatch,
		"put is applied once if its response is lost":      testLostResponse,
		"put writes nothing if interrupted":                testInterruptedPut,
		"import skips or overwrites existing keys":         testImportExistingKeys,
		"import keeps expiry times":                        testImportExpiry,
		"import writes nothing from damaged input":         testImportDamagedInput,
		"import accepts the output of list --json":         testImportList,
		"import splits transactions that are too large":    testImportSplitsBatches,
		"import can be repeated after a failure":           testImportResumes,
		"delete --prefix handles any number of keys":       testDeletePrefix,
		"list prints all pages":                            testListPagination,
		"blocking commands survive an outage":              testOutage,
		"txn prints the response":                          testTxn,
		"txn is applied once if its response is lost":      testTxnLostResponse,
		"the status is true if the output fails":           testFailedOutput,

		"lock is exclusive":                            testLockIsExclusive,
		"holder reports the lock's value":              testHolder,
		"lock kills the command when partitioned":      testLockHolderPartitioned,
		"lock stops the command when the key is taken": testLockKeyOverwritten,
		"lock stops the command on a signal":           testLockSignals,
		"lock kills the command on a second signal":    testLockSecondSignal,
		"lock kills a command that calls setpgid":      testLockCommandCallsSetpgid,
		"lock lets a filter finish":                    testLockLetsFilterFinish,
		"lock stops waiting on a signal":               testLockSignalEndsWait,
		"lock stops waiting when the key is taken":     testLockLossEndsWait,
		"lock is held until the whole group exits":     testLockWaitsForProcessGroup,
		"lock reports a loss detected on release":      testLockLossDetectedOnRelease,
		"lock is released if the command cannot start": testLockCommandFailsToStart,
		"lock ignores job control signals":             testLockTerminalSignals,
		"lock passes on file descriptors":              testLockDescriptors,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, cluster)
		})
	}

	// Deleting every key is safe here, because parallel subtests only start once this function returns.
	start(t, cluster.URL, "kv", "put", "a", "1").wantExit(0, "")
	start(t, cluster.URL, "kv", "delete", "--prefix", "").wantExit(1, "")
	start(t, cluster.URL, "kv", "delete", "--prefix", "", "--all").wantExit(0, "deleted 1 key\n")
}

func testVerbs(t *testing.T, c *nodetest.Cluster) {
	const oddKey = "v/../a//b c?%+\xff"
	startWithInput(t, c.URL, "1\n2", "kv", "put", oddKey).wantExit(0, "")

	for _, step := range []struct {
		args   []string
		status int
		output string
	}{
		{[]string{"get", oddKey}, 0, "1\n2"},
		{[]string{"put", "--ttl", "1h", "--", "v/n", "-1"}, 0, ""},
		{[]string{"list", "v/"}, 0, `"v/../a//b c?%+\xff"` + "\t\"1\\n2\"\nv/n\t-1\n"},
		{[]string{"put", "v/n", "2", "--if-absent"}, 3, ""},
		{[]string{"put", "v/n", "2", "--ttl", "1ms"}, 1, ""},
		{[]string{"delete", "v/n", "--if-match", "999999"}, 3, ""},
		{[]string{"delete", "v/", "--prefix"}, 1, ""},
		{[]string{"delete", "v/n", "--if-locked"}, 1, ""}, // not running under the lock command
		{[]string{"put", "v/n", "2", "--ttl", "0"}, 1, ""},
		{[]string{"put", "v/n", "2"}, 0, ""},
		{[]string{"get", "v/n", "--consistency", "weak"}, 1, ""},
		{[]string{"get", "v/n", "--timeout", "0"}, 1, ""},
		{[]string{"delete", oddKey, "--certs", "missing"}, 1, ""}, // --certs is also a node setting
		{[]string{"delete", oddKey}, 0, ""},
		{[]string{"get", oddKey}, 2, ""},
		{[]string{"add", "counter", "--ttl", "1h"}, 0, "1\n"},
		{[]string{"add", "counter", "--", "-5"}, 0, "-4\n"},
		{[]string{"add", "counter", "1.5"}, 1, ""},
		{[]string{"add", "counter", "--ttl", "1ms"}, 1, ""},
	} {
		start(t, c.URL, append([]string{"kv"}, step.args...)...).wantExit(step.status, step.output)
	}

	etag := start(t, c.URL, "kv", "get", "--etag", "v/n").line()
	start(t, c.URL, "kv", "delete", "--if-match", "", "v/n").wantExit(1, "")
	start(t, c.URL, "kv", "put", "--if-match", `"`+etag+`"`, "v/n", "1").wantExit(0, "")

	etag = start(t, c.URL, "kv", "get", "--etag", "v/n").line()
	start(t, c.URL, "kv", "delete", "--if-match", etag, "v/n").wantExit(0, "")
}

// startWithInput is like start, but also passes input on stdin.
func startWithInput(t *testing.T, url, input string, args ...string) *process {
	t.Helper()
	p := start(t, url, args...)
	_, _ = io.WriteString(p.stdin, input)
	p.stdin.Close()
	return p
}

func testTxn(t *testing.T, c *nodetest.Cluster) {
	for _, step := range []struct {
		txn    string
		status int
		output string
	}{
		{`{"if":[{"key":"t/a","exists":false}],"then":[{"delete_prefix":"t/"}]}`, 0, `{"results":[{"deleted":0}]}` + "\n"},
		{`{"then":[{"touch":"t/a","ttl":"1h"}]}`, 3,
			`{"error":"precondition_failed","message":"nothing was written because these checks failed","failed":[{"key":"t/a"}]}` + "\n"},
		{`{"then":[`, 1, ""},
		{"", 1, ""},
	} {
		startWithInput(t, c.URL, step.txn, "kv", "txn").wantExit(step.status, step.output)
	}
}

func testTxnLostResponse(t *testing.T, c *nodetest.Cluster) {
	const increment = `{"then":[{"add":"txn-counter","by":1}]}`
	broken := startLossyProxy(t, c.URL, func() bool { return true })

	response := startWithInput(t, broken.URL+","+c.URL, increment, "kv", "txn").line()
	if want := `"value":"1"`; !strings.Contains(response, want) {
		t.Errorf("response = %s, want it to contain %s", response, want)
	}
	startWithInput(t, broken.URL, increment, "kv", "txn", "--timeout", "2s").wantExit(4, "")
}

// Status 1 tells a script that it can repeat a write, so an applied write must never end with it.
func testFailedOutput(t *testing.T, c *nodetest.Cluster) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	testOutputTo(t, c, full, 1)

	r, brokenPipe, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	defer brokenPipe.Close()
	testOutputTo(t, c, brokenPipe, -1) // like any filter, a read is killed by SIGPIPE
}

func testOutputTo(t *testing.T, c *nodetest.Cluster, stdout *os.File, readStatus int) {
	for _, step := range []struct {
		args, input string
		status      int
	}{
		{"put full/n 0", "", 0},
		{"add full/n", "", 4},
		{"txn", `{"then":[{"add":"full/n","by":10}]}`, 4},
		{"import", jsonKeys("full/few/", 2), 4},
		{"delete --prefix full/few/", "", 4},
		{"import", jsonKeys("full/many/", kv.MaxTxnKeys+1), 4},
		{"delete --prefix full/many/", "", 4}, // needs several transactions

		{"txn", `{"if":[{"key":"full/n","exists":false}],"then":[{"delete":"full/n"}]}`, 3},
		{"txn", `{"then":[`, 1},
		{"get full/n", "", readStatus},
		{"list full/", "", readStatus},
	} {
		var stderr strings.Builder
		cmd := exec.CommandContext(t.Context(), os.Args[0], strings.Fields("kv "+step.args)...)
		cmd.Env = childEnv(c.URL)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(step.input), stdout, &stderr
		_ = cmd.Run()

		if code := cmd.ProcessState.ExitCode(); code != step.status {
			t.Errorf("kv %s: exit status = %d, want %d; stderr: %s", step.args, code, step.status, &stderr)
		}
		applied := step.status == 4
		if got := strings.Contains(stderr.String(), "the change was applied"); got != applied {
			t.Errorf("kv %s: stderr = %q (should say that the change was applied: %t)", step.args, &stderr, applied)
		}
	}

	start(t, c.URL, "kv", "list", "full/").wantExit(0, "full/n\t11\n")
}

func testInterruptedPut(t *testing.T, c *nodetest.Cluster) {
	put := start(t, c.URL, "kv", "put", "interrupted")
	_, _ = put.stdin.Write(make([]byte, 512<<10)) // exceeds the pipe buffer, so this blocks until put is reading
	_ = put.cmd.Process.Signal(syscall.SIGTERM)
	defer time.AfterFunc(harness.WaitTimeout, func() { _ = put.cmd.Process.Kill() }).Stop()
	put.wantExit(1, "")
	start(t, c.URL, "kv", "get", "interrupted").wantExit(2, "")
}

// The command must inherit extra file descriptors, because make passes its jobserver on 3 and 4.
func testLockDescriptors(t *testing.T, c *nodetest.Cluster) {
	const script = `"$0" lock descriptors -- sh -c 'echo three >&3; echo four >&4' 3>&1 4>&1`
	cmd := exec.CommandContext(t.Context(), "sh", "-c", script, os.Args[0])
	cmd.Env = childEnv(c.URL)

	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("lock: %v", err)
	}
	if want := "three\nfour\n"; string(out) != want {
		t.Errorf("output of the command run under the lock = %q, want %q", out, want)
	}
}

func testWatch(t *testing.T, c *nodetest.Cluster) {
	key := start(t, c.URL, "kv", "watch", "w/a")
	list := start(t, c.URL, "kv", "watch", "--prefix", "w/")
	got := []string{key.line(), list.line()}

	start(t, c.URL, "kv", "put", "w/a", "on").wantExit(0, "")
	got = append(got, key.line(), list.line(), list.line())
	start(t, c.URL, "kv", "delete", "w/a").wantExit(0, "")
	got = append(got, key.line(), list.line())

	if got, want := strings.Join(got, "|"), "||on|w/a\ton|||"; got != want {
		t.Errorf("lines printed by the running commands = %q, want %q", got, want)
	}

	start(t, c.URL, "kv", "put", "w/a", "two\nlines\x1b[2J").wantExit(0, "")
	if got, want := key.line(), `"two\nlines\x1b[2J"`; got != want {
		t.Errorf("line for a value with special characters = %q, want %q", got, want)
	}
}

// A write that is retried at the next address receives the response to the original attempt.
func testLostResponse(t *testing.T, c *nodetest.Cluster) {
	broken := startLossyProxy(t, c.URL, func() bool { return true })
	start(t, broken.URL+","+c.URL, "kv", "put", "--if-absent", "once", "1").wantExit(0, "")
	start(t, broken.URL, "kv", "put", "--timeout", "2s", "unknown", "1").wantExit(4, "")
}

func testListPagination(t *testing.T, c *nodetest.Cluster) {
	want := ""
	for i := 1000; i < 2100; i++ {
		want += "p/" + strconv.Itoa(i) + "\tx\n"
	}
	err := c.Nodes[0].Update(t.Context(), func(tx *node.Tx) error {
		for line := range strings.Lines(want) {
			tx.Put(line[:6], "x")
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	start(t, c.URL, "kv", "list", "p/").wantExit(0, want)
}

// Blocking commands keep going through an outage that lasts longer than --timeout.
func testOutage(t *testing.T, c *nodetest.Cluster) {
	start(t, c.URL, "kv", "put", "o/a", "on").wantExit(0, "")
	run := func(args ...string) *process {
		var responses atomic.Int32
		down := startLossyProxy(t, c.URL, func() bool { return responses.Add(1) <= 6 })
		return start(t, down.URL, append([]string{args[0], "--timeout", "1ms"}, args[1:]...)...)
	}

	key := run("kv", "watch", "o/a")
	list := run("kv", "watch", "--prefix", "o/")
	lock := run("lock", "--wait", "1h", "outage", "--", "echo", "ran")
	if got, want := key.line()+"|"+list.line()+"|"+lock.line(), "on|o/a\ton|ran"; got != want {
		t.Errorf("lines printed by the running commands = %q, want %q", got, want)
	}
	run("kv", "get", "o/a").wantExit(1, "")
}
