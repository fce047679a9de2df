package e2e

import (
	"debug/buildinfo"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/dengine/dengine/test/harness"
)

// git refuses to read a checkout that belongs to another user, as in a container that mounts one. By
// default, Go then refuses to build or list the programs. Changing the owner requires root, so this
// test damages the repository instead, which has the same effect.
func TestMakeWorksIfGitCannotReadCheckout(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"make", "git"} {
		if _, err := harness.LookPath(program); err != nil {
			harness.Skip(t, err)
		}
	}

	makefile, err := os.ReadFile("../../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	program := &fstest.MapFile{Data: []byte("package main\n\nfunc main() {}\n")}
	err = os.CopyFS(dir, fstest.MapFS{
		"Makefile":            {Data: makefile},
		"go.mod":              {Data: []byte("module example.org/m\n")},
		"cmd/program/main.go": program,
		"quick/main.go":       program,
	})
	if err != nil {
		t.Fatal(err)
	}

	// Don't inherit the settings of this machine or of the make that is running the tests.
	run := func(script string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
		cmd.Dir = dir
		cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
			return strings.HasPrefix(variable, "GIT_") || strings.HasPrefix(variable, "MAKE")
		})
		cmd.Env = append(cmd.Env, "GOFLAGS=-buildvcs=auto -tags=mine", "GOWORK=off", "GIT_CONFIG_GLOBAL="+os.DevNull)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return string(out)
	}
	wantBuildSetting := func(script, want string) {
		t.Helper()
		run("rm -rf bin; " + script)
		info, err := buildinfo.ReadFile(filepath.Join(dir, "bin", "program"))
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(info.String(), want) {
			t.Errorf("%s: build information = %q, want it to contain %q", script, info, want)
		}
	}
	const listTests = "make --dry-run test-all SLOW=./cmd/..."

	run("git init && git add . && git -c user.name=test -c user.email=test@example.org commit -m test")
	wantBuildSetting("make build", "vcs.revision=")
	wantTests := run(listTests)

	run("rm .git/HEAD")
	wantBuildSetting("make build", "-tags=mine")
	wantBuildSetting("make build GOFLAGS='-buildvcs=auto -tags=other'", "-tags=other")
	if got := run(listTests); got != wantTests {
		t.Errorf("make test-all would run:\n%s\nwant the same as in a readable checkout:\n%s", got, wantTests)
	}
}

// Go uses a C compiler whenever it finds one, even if the C library's headers are not installed.
func TestMakeWorksIfCompilerHasNoHeaders(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"make", "cc"} {
		if _, err := harness.LookPath(program); err != nil {
			harness.Skip(t, err)
		}
	}

	makefile, err := os.ReadFile("../../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	err = os.CopyFS(dir, fstest.MapFS{
		"Makefile":            {Data: makefile},
		"go.mod":              {Data: []byte("module example.org/m\n")},
		"cmd/program/main.go": {Data: []byte("package main\n\nimport _ \"os/user\"\n\nfunc main() {}\n")},
	})
	if err != nil {
		t.Fatal(err)
	}

	cmd := exec.CommandContext(t.Context(), "make", "build")
	cmd.Dir = dir
	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "CGO_") || strings.HasPrefix(variable, "MAKE")
	})
	cmd.Env = append(cmd.Env, "CC=cc -nostdinc", "GOWORK=off")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("make build: %v\n%s", err, out)
	}
}
