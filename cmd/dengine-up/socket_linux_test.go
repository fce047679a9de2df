package main_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// wantStopped checks that down stops the cluster at offset when given the selector.
func (u user) wantStopped(offset string, selector ...string) {
	u.t.Helper()
	wantContains(u.t, fmt.Sprint("output of down with ", selector), u.wantSuccess(append(selector, "down")...), "cluster stopped")

	port, _ := strconv.Atoi(offset)
	if conn, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", 8080+port)); err == nil {
		conn.Close()
		u.t.Errorf("the balancer is still running after down with %v", selector)
	}
}

// socket returns the path of the user's only control socket.
func (u user) socket() string {
	u.t.Helper()
	paths, _ := filepath.Glob(u.socketDir() + "/*.*.*")
	if len(paths) != 1 {
		u.t.Fatalf("control sockets = %q, want one", paths)
	}
	return paths[0]
}

func TestDownStopsClusterWhoseFilesWereDeleted(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"", "--data-dir", "--port-offset", "--socket"} {
		u := newUser(t)
		offset := u.up("--nodes", "1", "--data-dir", "data", "--socket", "link")
		for _, path := range []string{u.socketDir(), filepath.Join(u.dir, "data"), filepath.Join(u.dir, "link")} {
			if err := os.RemoveAll(path); err != nil {
				t.Fatal(err)
			}
		}

		values := map[string]string{"--data-dir": "data", "--port-offset": offset, "--socket": "link"}
		u.wantStopped(offset, strings.Fields(flag+" "+values[flag])...)
	}
}

func TestClusterRunsWithoutItsSocketDirectory(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"owned by another user": `mkdir -m 700 "$0"`,
		"writable by everyone":  `mkdir -m 777 "$0"`,
		"read-only":             `mkdir -m 500 "$0" && chown $1 "$0"`,
		"a file":                `touch "$0"`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := newUser(t)
			if out, err := exec.Command("sh", "-c", script, u.socketDir(), strconv.Itoa(u.uid)).CombinedOutput(); err != nil {
				t.Fatalf("%s: %v\n%s", script, err, out)
			}

			offset := u.up("--nodes", "1", "--socket", "link")
			if files, _ := os.ReadDir(u.socketDir()); len(files) > 0 {
				t.Errorf("the directory contains %v, want it to be left alone", files)
			}
			u.wantFailure("the ports are in use", "--data-dir", "second", "--port-offset", offset)
			u.wantSuccess("--socket", "link", "status")
			u.wantStopped(offset)
		})
	}
}

// From another network namespace, only the socket's file leads to the cluster.
func TestDownFailsIfClusterIsUnreachable(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.up("--nodes", "1", "--data-dir", "data")
	runIsolated := func(args ...string) (string, error) {
		cmd := u.command(args...)
		cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWNET
		out, err := cmd.CombinedOutput()
		if cmd.Process == nil {
			harness.Skip(t, "cannot create a network namespace:", err)
		}
		return string(out), err
	}

	if out, err := runIsolated("restart", "lb"); err != nil {
		t.Errorf("restart from another network namespace: %v\n%s", err, out)
	}

	pid := strings.TrimPrefix(filepath.Ext(u.socket()), ".")
	if err := os.RemoveAll(u.socketDir()); err != nil {
		t.Fatal(err)
	}
	out, err := runIsolated("--data-dir", "data", "down")
	if err == nil {
		t.Error("down succeeded although the cluster is still running")
	}
	wantContains(t, "output of down", out, "dengine-up (pid "+pid+") is running")
}

func TestDownDoesNotSuggestKillingPIDFromAnotherNamespace(t *testing.T) {
	t.Parallel()
	if err := exec.Command("unshare", "--pid", "--fork", "true").Run(); err != nil {
		harness.Skip(t, "cannot create a PID namespace:", err)
	}
	s := newSession(t)
	s.up("--nodes 1 --data-dir data")

	s.expect(1, "DENGINE_TEST_SOCKET_SUFFIX=-unused unshare --pid --fork dengine-up --data-dir data down",
		"dengine-up is running in .*; stop the container")
}

// A cluster that was started under "unshare -r" uses root's socket directory.
func TestDownFailsIfTemporaryClusterIsUnreachable(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.up("--nodes 1")

	const elsewhere = "DENGINE_TEST_SOCKET_SUFFIX=-unused "
	s.expect(1, elsewhere+"dengine-up down", "its control socket cannot be reached")
	s.expect(0, elsewhere+"dengine-up --port-offset 0 down", "nothing to stop")
	s.expect(0, "dengine-up down", "cluster stopped")
	s.expect(0, "dengine-up down", "nothing to stop")
}

func TestDownFailsInReadableDirectoryOfAnotherUser(t *testing.T) {
	t.Parallel()
	owner := newUser(t)
	owner.up("--nodes", "1", "--data-dir", "data")
	dir := filepath.Join(owner.dir, "data")
	for _, path := range []string{owner.dir, dir} {
		if err := os.Chmod(path, 0o755); err != nil {
			t.Fatal(err)
		}
	}

	newUser(t).wantFailure("run this command as the user who started it", "--data-dir", dir, "down")
}

// Another user can listen on both addresses of a socket if they own its directory.
func TestSocketOfAnotherUserIsIgnored(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	if err := os.Mkdir(u.socketDir(), 0o755); err != nil {
		t.Fatal(err)
	}
	path := u.socketDir() + "/1-1.0-1.0.1"
	for _, address := range []string{path, "@" + path} {
		ln, err := net.Listen("unix", address)
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
				conn.Close()
			}
		}()
		defer ln.Close()
	}
	if err := os.Chmod(path, 0o666); err != nil {
		t.Fatal(err)
	}

	u.wantFailure("no dengine-up is running with user id", "status")
	u.wantFailure("belongs to another user", "--socket", path, "down")
}

func TestAbstractAddressOnlyServesOwnerAndRoot(t *testing.T) {
	t.Parallel()
	curl, err := harness.LookPath("curl")
	if err != nil {
		harness.Skip(t, err)
	}
	u := newUser(t)
	u.up("--nodes", "1")

	for uid, want := range map[int]bool{u.uid: true, 0: true, newUser(t).uid: false} {
		cmd := exec.Command(curl, "-qsf", "--abstract-unix-socket", u.socket(), "http://dengine-up/status")
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(uid)}}
		if err := cmd.Run(); (err == nil) != want {
			t.Errorf("request from user %d to the cluster of user %d: error = %v, want success: %v", uid, u.uid, err, want)
		}
	}
}
