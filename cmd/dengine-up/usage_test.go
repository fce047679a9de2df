package main_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// session runs shell commands as a user would. Its clusters are invisible to other tests.
type session struct {
	t   *testing.T
	dir string
	env []string
}

func newSession(t *testing.T) *session {
	t.Helper()
	dir := harness.ShortTempDir(t)
	suffix := "-" + filepath.Base(dir)
	s := &session{t: t, dir: dir, env: append(harness.CleanEnv(dir),
		"TMPDIR="+dir,
		"PATH="+harness.Programs(t)+":"+os.Getenv("PATH"),
		"DENGINE_TEST_SOCKET_SUFFIX="+suffix,
	)}

	t.Cleanup(func() {
		sockets := fmt.Sprintf("/tmp/dengine-%d%s", os.Getuid(), suffix)
		s.run(0, `for s in `+sockets+`/*.*.*; do dengine-up --socket "$s" down; done`)
		_ = os.RemoveAll(sockets)
	})
	return s
}

// run runs a command, checks its exit status and returns its output.
func (s *session) run(wantCode int, command string) string {
	s.t.Helper()
	cmd := exec.Command("/bin/sh", "-c", command)
	cmd.Dir = s.dir
	cmd.Env = s.env
	out, _ := cmd.CombinedOutput()
	if code := cmd.ProcessState.ExitCode(); code != wantCode {
		s.t.Fatalf("%s: exit status = %d, want %d\n%s", command, code, wantCode, out)
	}
	return string(out)
}

// expect is like run but requires the output to match pattern, and returns the last submatch.
func (s *session) expect(wantCode int, command, pattern string) string {
	s.t.Helper()
	out := s.run(wantCode, command)
	match := regexp.MustCompile(pattern).FindStringSubmatch(out)
	if match == nil {
		s.t.Fatalf("%s: output = %q, want a match for %q", command, out, pattern)
	}
	return match[len(match)-1]
}

// up starts a cluster in the background and returns its port offset.
func (s *session) up(flags string) int {
	s.t.Helper()
	offset := harness.LauncherOffset(s.t)
	s.run(0, fmt.Sprintf("dengine-up --detach --port-offset %d %s", offset, flags))
	return offset
}

func occupy(t *testing.T, port int) {
	t.Helper()
	ln, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
}

func TestMismatchedFlagsSelectNoCluster(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	offset := s.up("--nodes 1 --data-dir data --socket link")

	s.expect(0, "dengine-up --port-offset 0 down", "nothing to stop")
	s.expect(0, "DENGINE_UP_PORT_OFFSET=0 dengine-up down", "nothing to stop")
	s.expect(1, "dengine-up kill n1 --port-offset 0", "no dengine-up is running with --port-offset 0")
	s.expect(1, "dengine-up --data-dir '' down", "--data-dir is empty")
	s.expect(1, "dengine-up --socket '' down", "--socket is empty")
	s.expect(1, "dengine-up --data-dir data --port-offset 0 down", "do not select the same cluster")
	s.expect(1, "dengine-up --socket link --port-offset 0 down", "do not select the same cluster")
	s.expect(1, "dengine-up --socket link --data-dir other down", "do not select the same cluster")
	s.expect(1, "dengine-up --socket other --data-dir data down", "do not select the same cluster")

	down := fmt.Sprint("dengine-up down --socket link --data-dir data --port-offset ", offset)
	s.expect(0, down, "cluster stopped")
	s.expect(0, down, "nothing to stop")
}

func TestEmptyPathIsRejectedOnlyOnCommandLine(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	start := fmt.Sprint("dengine-up --detach --nodes 1 --port-offset ", harness.LauncherOffset(t))
	s.expect(1, start+" --data-dir ''", "--data-dir is empty")
	s.expect(1, start+" --restore=", "--restore is empty")
	s.expect(1, "dengine-up demo --kills 0 --data-dir ''", "--data-dir is empty")

	s.env = append(s.env, "DENGINE_UP_DATA_DIR=", "DENGINE_UP_RESTORE=")
	s.expect(1, start+" --data-dir ''", "--data-dir is empty")
	s.run(0, start)
}

func TestClusterCanBeStoppedAfterItsDirectoryIsDeleted(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--nodes 1 --data-dir data")
	s.expect(0, "rm -r data && dengine-up --data-dir data down", "cluster stopped")

	// Once a new cluster has taken over the path, the old one needs a different selector.
	s.up("--nodes 1 --data-dir data")
	s.run(0, "rm -r data")
	s.up("--nodes 1 --data-dir data")
	old := s.expect(1, "dengine-up down", `--socket \S+`)
	s.expect(1, "dengine-up replace n1 "+old, "was deleted")
	s.expect(0, "dengine-up down "+old, "cluster stopped")
	s.run(0, "dengine-up --data-dir data wait")
}

func TestLauncherSuggestsOtherPortsOnConflict(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	offset := harness.LauncherOffset(t)
	occupy(t, 8080+offset)

	start := fmt.Sprintf("DENGINE_UP_NODES=1 dengine-up --port-offset %d --data-dir 'my data' --detach", offset)
	command := s.expect(1, start, `\n  (DENGINE_UP_NODES=1 dengine-up --data-dir 'my data' --detach --port-offset )\d+\n`)

	// The suggested offset is not reserved for this test, so substitute one that is.
	export := s.expect(0, fmt.Sprint(command, harness.LauncherOffset(t)), `export DENGINE_URL=.*`)
	s.run(0, export+"; dengine-node kv put colour blue")
}

func TestRestoreHintsNameRestoreFlag(t *testing.T) {
	t.Parallel()
	for command, code := range map[string]int{
		"dengine-up restore file":                              1,
		"dengine-up --detach restore file":                     1,
		"dengine-node restore --help":                          0,
		"touch file; dengine-node restore --data-dir new file": 1,
	} {
		t.Run(command, func(t *testing.T) { newSession(t).expect(code, command, "dengine-up --restore") })
	}
}

func TestParentDirectoryIsSuggestedOnlyIfItHoldsCluster(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.run(0, "mkdir -p data/n1 && touch data/n1/node.json")
	s.expect(1, "dengine-up --data-dir data/n1", "single node; run it with dengine-node")

	s.run(0, "echo {} > data/dengine-up.json")
	s.expect(1, "dengine-up --data-dir data/n1", "single node; use its parent directory")
}

func TestRestartedClusterRemembersItsPorts(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	offset := s.up("--nodes 1 --data-dir data")
	s.run(0, "dengine-up down")

	const start = "dengine-up --detach --data-dir data"
	export := s.expect(0, start, fmt.Sprint("export DENGINE_URL=127.0.0.1:", 8080+offset))
	s.run(0, export+"; dengine-node kv put colour blue && dengine-up down")

	// The data stays reachable if another program takes the balancer's port.
	occupy(t, 8080+offset)
	command := s.expect(1, start, `\n  (dengine-up .*)`)
	export = s.expect(0, command, `export DENGINE_URL=.*`)
	s.expect(0, export+"; dengine-node kv get colour", "blue")
}

func TestStartCommandAcceptsSeveralProcessNames(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("")
	s.run(0, "for name in n1 n2 n3 lb; do dengine-up kill $name; done")

	s.expect(1, "dengine-up start n1 n9", `unknown process "n9"`)
	s.expect(0, "dengine-up start n1 n2", `n1 was started.*\nn2 was started`)
	s.expect(0, "dengine-up start all", `n2 is already running\nn3 was started.*\nlb was started`)
	s.run(0, "dengine-up wait")
	s.expect(1, "dengine-up stop", "use the down command")
}

func TestPausedProcessesCanBeResumedTogether(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--nodes 1")
	s.run(0, "dengine-up pause n1 && dengine-up pause lb")

	s.expect(0, "dengine-up start all", `n1 is paused; resume it with: .* resume n1`)
	s.expect(0, "dengine-up resume all", `n1 .* was resumed\nlb .* was resumed`)
	s.expect(0, "dengine-up resume all", "no process is paused")
}

func TestKVCommandSuggestsNodeDirectory(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--nodes 1 --data-dir data")
	s.expect(1, "dengine-node kv get x --at data", "such as --at data/n1")
}

func TestLogsCommandWorksAfterClusterStops(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--data-dir data")
	s.run(0, "dengine-up down")

	const logs = "dengine-up --data-dir data logs --follow --lines 1000"
	s.expect(0, logs, `n2 \| [\d:.]+ info  node is up .* node="n2"`)

	noise := regexp.MustCompile(`warn  (backend is out of rotation.*refused|appendEntries rejected|failed to get previous log).*`)
	if got := noise.FindString(s.run(0, logs)); got != "" {
		t.Errorf("a healthy cluster logged %q, want no such warning", got)
	}
}

func TestLauncherPassesAccessTokensToBalancer(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ flags, env string }{
		"one argument":  {flags: "--node-arg=--tokens=tokens"},
		"two arguments": {flags: "--node-arg=--tokens --node-arg=tokens"},
		"environment":   {env: "DENGINE_TOKENS=tokens"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSession(t)
			s.run(0, "dengine-node token shop read: write: >tokens")
			s.env = append(s.env, strings.Fields(tt.env)...)
			s.up("--nodes 1 " + tt.flags)

			harness.Until(t, "the balancer to open a session", func() bool {
				return strings.Contains(s.run(0, "dengine-up logs lb"), "session opened")
			})
		})
	}
}

// Each pytest-xdist worker is a separate process with its own session fixtures, so concurrent
// pytest runs exercise the same races without requiring the plugin.
func TestPytestFixtureFromDocsSupportsConcurrentRuns(t *testing.T) {
	t.Parallel()
	if err := exec.Command("python3", "-c", "import pytest").Run(); err != nil {
		harness.Skip(t, "pytest is not installed:", err)
	}
	guide, err := os.ReadFile("../../docs/guides/local-cluster.md")
	if err != nil {
		t.Fatal(err)
	}
	client, err := filepath.Abs("../../client/python")
	if err != nil {
		t.Fatal(err)
	}

	_, fixture, _ := strings.Cut(string(guide), "# conftest.py")
	fixture, _, _ = strings.Cut(fixture, "```")
	offsets := fmt.Sprintf("[%d, %d]", harness.LauncherOffset(t), harness.LauncherOffset(t))
	fixture = regexp.MustCompile(`range\(.*\)`).ReplaceAllString(fixture, offsets)

	s := newSession(t)
	s.env = append(s.env, "PYTHONPATH="+client, "PYTHONDONTWRITEBYTECODE=1", "HOME="+os.Getenv("HOME"))
	for name, text := range map[string]string{
		"conftest.py": fixture,
		"test_db.py":  "def test_a(db): assert db.add('n') == 1\ndef test_b(db): assert db.add('n') == 1\n",
	} {
		if err := os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	s.run(0, "python3 -m pytest test_db.py & python3 -m pytest test_db.py; code=$?; wait $! && exit $code")
	s.expect(1, "dengine-up status", "no dengine-up is running")
}

func TestPrintedAddressWorksWithToken(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.run(0, "dengine-node token shop read: write: >tokens 2>secret")

	start := fmt.Sprint("dengine-up --detach --nodes 1 --lb none --node-arg=--tokens=tokens --port-offset ", harness.LauncherOffset(t))
	export := s.expect(0, start, `export DENGINE_URL=.*`)
	s.run(0, export+"; DENGINE_TOKEN=$(grep -o 'dng_[^ ]*' secret | head -1) dengine-node kv put colour blue")
}
