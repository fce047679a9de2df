package e2e

import (
	"bytes"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// When root unpacks a tarball, tar restores the owner and mode of every entry. An entry for "."
// would give the target directory, such as /usr/local/bin, to whoever has the builder's user ID.
func TestReleaseTarballIsSafeToUnpackAsRoot(t *testing.T) {
	t.Parallel()
	if version, _ := exec.Command("tar", "--version").Output(); !bytes.Contains(version, []byte("GNU tar")) {
		harness.Skip(t, "GNU tar is not installed")
	}
	workflow, err := os.ReadFile(repoRoot + "/.github/workflows/release.yml")
	if err != nil {
		t.Fatal(err)
	}
	pack := regexp.MustCompile(`(?s)for platform in .*?\bdone\n`).Find(workflow)

	const build = `
		umask 000
		mkdir linux-amd64
		touch licenses.txt linux-amd64/dengine-{node,lb,up}
		chmod +x linux-amd64/*
		chown -R 1001:1001 ./* 2>/dev/null || true # only root needs to give the files away
	`
	const list = "tar --list --verbose --numeric-owner --file dengine-v0-linux-amd64.tar.gz"
	cmd := exec.Command("bash", "-ec", build+string(pack)+list)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "GITHUB_REF_NAME=v0", "LC_ALL=C")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("packing the release: %v\n%s", err, out)
	}

	got := map[string]string{}
	for line := range strings.Lines(string(out)) {
		fields := strings.Fields(line)
		mode, owner, name := fields[0], fields[1], fields[len(fields)-1]
		got[name] = mode + " " + owner
	}
	want := map[string]string{
		"licenses.txt": "-rw-r--r-- 0/0",
		"dengine-node": "-rwxr-xr-x 0/0",
		"dengine-lb":   "-rwxr-xr-x 0/0",
		"dengine-up":   "-rwxr-xr-x 0/0",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("tarball entries (-want +got):\n%s", diff)
	}
}
