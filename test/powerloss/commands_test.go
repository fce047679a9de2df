package powerloss

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
)

// If the power is cut at any point during "dengine-node certs", rerunning the command must succeed
// and keep any existing CA. Once the command has succeeded, its output must be durable.
func TestCertsCommandCanBeRerunAfterPowerCut(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)
	program := filepath.Join(harness.FaultyPrograms(t), "dengine-node")
	rng := rand.New(rand.NewPCG(*firstSeed, 2))
	disk := powerdisk.New(t)

	for _, tt := range []struct {
		name  string
		hasCA bool
		args  []string
	}{
		{"first", false, []string{"n1"}},
		{"renewal", true, []string{"n1"}},
		{"new-ca", true, []string{"--new-ca", "n1"}},
	} {
		for step := 0; ; step += 1 + rng.IntN(4) {
			dir := filepath.Join(disk.Path(), fmt.Sprint(tt.name, step), "certs")
			issue := func() {
				if out, err := exec.Command(program, "certs", "--out", dir, "n1").CombinedOutput(); err != nil {
					t.Fatalf("%s, power cut at disk operation %d: the certs command failed: %v: %s", tt.name, step, err, out)
				}
			}
			if tt.hasCA {
				issue()
			}
			oldCA, _ := os.ReadFile(filepath.Join(dir, "ca.crt")) // empty if there is no CA yet

			disk.FreezeAt(".", step)
			p := harness.StartProcess(t, t.TempDir(), program, append([]string{"certs", "--out", dir}, tt.args...))
			harness.Within(harness.WaitTimeout, func() bool { return disk.Frozen() || !p.Running() })
			p.Kill()
			if !disk.Frozen() {
				wantDurable(t, disk, dir)
				break
			}

			disk.Cut(powerdisk.RandomLoss(rng))
			issue()
			_, err := tls.LoadX509KeyPair(filepath.Join(dir, "n1", "node.crt"), filepath.Join(dir, "n1", "node.key"))
			if err != nil {
				t.Fatalf("%s, power cut at disk operation %d: loading the new certificate: %v", tt.name, step, err)
			}
			cas, _ := os.ReadFile(filepath.Join(dir, "ca.crt"))
			if !bytes.Contains(cas, oldCA) {
				t.Fatalf("%s, power cut at disk operation %d: ca.crt no longer contains the old CA", tt.name, step)
			}
		}
	}
}

// wantDurable checks that the files in dir survive a power cut that loses all unsynced data.
func wantDurable(t *testing.T, disk *powerdisk.Disk, dir string) {
	t.Helper()
	before := harness.ReadDir(t, dir)
	disk.Cut(powerdisk.Loss{})
	after := harness.ReadDir(t, dir)

	sameData := func(a, b harness.DirFile) bool { return bytes.Equal(a.Data, b.Data) }
	if len(before) == 0 {
		t.Errorf("%s was already empty before the power cut", dir)
	}
	if !maps.EqualFunc(before, after, sameData) {
		t.Errorf("the power cut lost or changed files in %s (%d before, %d after)", dir, len(before), len(after))
	}
}

// After a power cut, dengine-up must restart the same nodes with their data intact.
func TestLocalClusterSurvivesPowerCut(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)
	disk := powerdisk.New(t)
	dir := filepath.Join(disk.Path(), "a", "cluster")
	up := harness.NewLauncher(t, harness.FaultyPrograms(t))
	url := fmt.Sprintf("http://127.0.0.1:%d/kv/a", 8080+up.Offset)

	up.Start("--data-dir", dir, "--nodes", "1")
	up.WaitReady()
	if resp, err := harness.Do(http.DefaultClient, http.MethodPut, url, "1"); resp.Status != http.StatusOK {
		t.Fatalf("PUT before the power cut returned %+v, %v; want a 200 response", resp, err)
	}

	disk.Freeze()
	up.Signal(syscall.SIGKILL)
	up.Wait()
	for _, port := range []int{8080, 8081} { // wait for the balancer and the node to exit along with dengine-up
		harness.Eventually(t, "a free port", func() error {
			l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port+up.Offset))
			if err != nil {
				return err
			}
			return l.Close()
		})
	}
	disk.Cut(powerdisk.Loss{})

	up.Start("--data-dir", dir)
	up.WaitReady()
	up.WaitForLine("stop the cluster") // printed last, after the node list

	resp, err := harness.Do(http.DefaultClient, http.MethodGet, url, "")
	if resp.Status != http.StatusOK {
		t.Errorf("GET after the power cut returned %+v, %v; want a 200 response", resp, err)
	}
	if out := up.Stdout.String(); strings.Contains(out, " n2 ") {
		t.Errorf("the restarted cluster includes n2, want only one node; output:\n%s", out)
	}
	up.Down()
}
