package main_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// A user runs commands under a UID that no other process is using.
type user struct {
	t   *testing.T
	uid int
	dir string // working directory
}

// newUser allocates a UID for the test. It skips the test unless it is running as root.
func newUser(t *testing.T) user {
	t.Helper()
	if os.Getuid() != 0 {
		harness.Skip(t, "only root can run programs as another user")
	}

	u := user{t: t, uid: 100_000 + harness.LauncherOffset(t), dir: harness.ShortTempDir(t)}
	t.Cleanup(func() { os.RemoveAll(u.socketDir()) })
	for _, path := range []string{harness.Programs(t), u.dir} {
		if err := os.Chmod(path, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Chown(u.dir, u.uid, u.uid); err != nil {
		t.Fatal(err)
	}
	return u
}

func (u user) socketDir() string {
	return fmt.Sprintf("/tmp/dengine-%d%s", u.uid, harness.SocketSuffix)
}

func (u user) command(args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(harness.Programs(u.t), "dengine-up"), args...)
	cmd.Dir = u.dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(u.uid), Gid: uint32(u.uid)}}
	return cmd
}

// wantSuccess runs dengine-up, checks that it succeeds and returns its output.
func (u user) wantSuccess(args ...string) string {
	u.t.Helper()
	out, err := u.command(args...).CombinedOutput()
	if err != nil {
		u.t.Errorf("command %q failed for user ID %d: %v\n%s", args, u.uid, err, out)
	}
	return string(out)
}

// wantFailure runs dengine-up, checks that it fails with a message containing want, and returns its
// output.
func (u user) wantFailure(want string, args ...string) string {
	u.t.Helper()
	out, err := u.command(args...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), want) {
		u.t.Errorf("running %q with user ID %d returned %v, want an error containing %q\n%s", args, u.uid, err, want, out)
	}
	return string(out)
}

// up starts a cluster in the background and returns its port offset. The cluster deliberately runs
// with a different environment from the commands that follow.
func (u user) up(args ...string) string {
	u.t.Helper()
	for range 5 { // retry in case another test grabs one of the ports
		offset := fmt.Sprint(harness.LauncherOffset(u.t))
		cmd := u.command(append(args, "--detach", "--port-offset", offset)...)
		cmd.Env = append(os.Environ(), "TMPDIR="+u.dir, "XDG_RUNTIME_DIR="+u.dir)
		out, err := cmd.CombinedOutput()
		if err == nil {
			u.t.Cleanup(func() { _ = u.command("--port-offset", offset, "down").Run() })
			return offset
		}
		if !strings.Contains(string(out), "in use") {
			u.t.Fatalf("starting a cluster returned %v, want success or a port conflict\n%s", err, out)
		}
	}
	u.t.Fatal("no free ports after 5 attempts")
	return ""
}

// Any path to a cluster's data directory selects that cluster. If the user has only one cluster, no
// selector is needed.
func TestClusterIsFoundByAnyPathToItsDataDirectory(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	path := func(name string) string { return filepath.Join(u.dir, name) }
	if out := u.wantFailure("no dengine-up is running with user id", "status"); strings.Contains(out, "running clusters") {
		t.Errorf("with no cluster running, the status command printed %q, want no list of running clusters", out)
	}

	long := strings.Repeat("long/", 40) + "data" // exceeds the length limit for socket paths
	u.up("--data-dir", long)
	if err := os.Symlink(path(long), path("link")); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{long, long + "/", path(long), "link", "link/", "link/../data"} {
		u.wantSuccess("--data-dir", dir, "restart", "lb")
	}

	harness.Until(t, "a leader", func() bool { return u.command("kill", "leader").Run() == nil })
	harness.Until(t, "the kill to appear in the event log", func() bool {
		log, _ := os.ReadFile(path(long + "/logs/dengine-up.log"))
		return strings.Contains(string(log), " was killed by `dengine-up kill leader`")
	})

	// Neither a copy of the data directory nor its old path selects the cluster.
	if out, err := exec.Command("cp", "-a", path(long), path("copy")).CombinedOutput(); err != nil {
		t.Fatalf("copying the data directory: %v\n%s", err, out)
	}
	if err := os.Rename(path(long), path("moved")); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{"copy", long, "link"} {
		out := u.wantFailure("no dengine-up is running with --data-dir "+path(dir), "--data-dir", dir, "kill", "lb")
		wantContains(t, "list of running clusters", out, "--data-dir "+path("moved")+" ")
	}

	u.wantFailure("the data directory was moved from", "--data-dir", "moved", "restart", "lb")
	u.wantSuccess("--data-dir", "moved", "kill", "lb")
	u.wantSuccess("down")
	u.wantFailure("no dengine-up is running", "status")
}

// When a user has several clusters, a command without a selector lists them and does nothing else.
// Other users' clusters are off limits, although root can select one by its data directory.
func TestCommandsOnlyAffectSelectedCluster(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	first, second := u.up("--data-dir", "my data"), u.up()

	for _, offset := range []string{first, second} {
		port, _ := strconv.Atoi(offset)
		port += 8080
		listEntry := regexp.MustCompile(fmt.Sprintf(`(?m)^  (--data-dir .*)  ports %d %d %d %d  since 20.*$`,
			port, port+1, port+2, port+3))
		var line []string
		// Poll, because a cluster may not respond in time on a busy machine.
		harness.Until(t, "the cluster list to include port "+fmt.Sprint(port), func() bool {
			out := u.wantFailure("several clusters are running; select one with the flag shown below\n", "kill", "leader")
			line = listEntry.FindStringSubmatch(out)
			return line != nil
		})

		pasted := u.command()
		pasted.Path, pasted.Args = "/bin/sh", []string{"sh", "-c", pasted.Path + " " + line[1] + " status --json"}
		if out, _ := pasted.Output(); !strings.Contains(string(out), fmt.Sprintf("127.0.0.1:%d", port)) {
			t.Errorf("`status %s` printed %q, want it to contain 127.0.0.1:%d", line[1], out, port)
		}
	}

	other, root := newUser(t), u
	root.uid = 0
	dir := filepath.Join(u.dir, "my data")
	other.wantFailure("no dengine-up is running with user id", "kill", "lb")
	other.wantFailure("permission denied", "--data-dir", dir, "down")
	other.wantFailure("no dengine-up is running with --port-offset", "--port-offset", first, "kill", "lb")
	if out, _ := root.command("--port-offset", first, "down").CombinedOutput(); strings.Contains(string(out), u.dir) {
		t.Errorf("dengine-up listed another user's clusters when run as root: %s", out)
	}
	root.wantSuccess("--data-dir", dir, "restart", "lb")

	// After SIGKILL, a cluster no longer counts as running and can be restarted.
	out, _ := u.command("--data-dir", dir, "status", "--json").Output() // exits non-zero during an election
	type process struct{ PID int }
	var s struct {
		process
		Nodes    []process
		Balancer process
	}

	if err := json.Unmarshal(out, &s); err != nil {
		t.Fatal(err)
	}

	if err := syscall.Kill(s.PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	for _, p := range append(s.Nodes, s.Balancer, s.process) {
		harness.Until(t, "the killed processes to exit", func() bool { return !harness.Alive(p.PID) })
	}

	u.wantSuccess("restart", "lb")
	u.wantFailure("no dengine-up is running with --data-dir", "--data-dir", dir, "status")
	root.wantFailure("no dengine-up is running with --data-dir", "--data-dir", dir, "status")
	u.wantSuccess("--data-dir", dir, "--port-offset", first, "--detach")
	u.wantSuccess("--data-dir", dir, "down")
	u.wantSuccess("down")

	// The stale socket is only cleaned up once init has reaped the killed process.
	harness.Until(t, "an empty socket directory", func() bool {
		u.wantFailure("no dengine-up is running", "status")
		leftovers, err := os.ReadDir(u.socketDir())
		return err == nil && len(leftovers) == 0
	})
}

// When several clusters race to start on the same ports, exactly one wins and the others report the
// conflict.
func TestOnlyOneClusterStartsWhenSeveralRaceForSamePorts(t *testing.T) {
	t.Parallel()
	u := newUser(t)

	ready, taken := 0, true
	for i := 0; i < 5 && taken && ready == 0; i++ { // retry in case another process grabs one of the ports
		offset, outs := fmt.Sprint(harness.LauncherOffset(t)), make(chan string)
		for i := range 4 {
			go func() {
				out, _ := u.command("--data-dir", offset+fmt.Sprint(i), "--port-offset", offset, "--detach").CombinedOutput()
				outs <- string(out)
			}()
		}

		taken = false
		for range 4 {
			switch out := <-outs; {
			case strings.Contains(out, "are ready after"):
				ready++
			case strings.Contains(out, "in use; nothing was started"):
				taken = true
			case !strings.Contains(out, "the ports are in use by another process; stop the running cluster"):
				t.Errorf("one of four concurrent launchers printed %q, want a ready cluster or an error about ports in use", out)
			}
		}
	}

	if ready != 1 {
		t.Errorf("%d clusters started on the same ports, want 1", ready)
	}
	u.wantSuccess("down")
}
