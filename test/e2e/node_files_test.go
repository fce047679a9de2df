package e2e

import (
	"bytes"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/BurntSushi/toml"
	"github.com/dengine/dengine/test/golden"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// nodeFile holds the address-related settings from a sample config file.
type nodeFile struct {
	ID             string `toml:"id"`
	DataDir        string `toml:"data_dir"`
	HTTPListen     string `toml:"http_listen"`
	HealthListen   string `toml:"health_listen"`
	RaftListen     string `toml:"raft_listen"`
	InitialCluster []struct {
		ID     string `toml:"id"`
		Raft   string `toml:"raft"`
		HTTP   string `toml:"http"`
		Health string `toml:"health"`
	} `toml:"initial_cluster"`
}

// readNodeFiles parses n1.toml, n2.toml and n3.toml.
func readNodeFiles(t *testing.T) []nodeFile {
	t.Helper()
	var out []nodeFile
	for i := range 3 {
		var f nodeFile
		if _, err := toml.DecodeFile(filepath.Join(testdata, fmt.Sprintf("n%d.toml", i+1)), &f); err != nil {
			t.Fatal(err)
		}
		out = append(out, f)
	}
	return out
}

// All the sample files must have the same initial_cluster, and each node must listen on the
// addresses in its own entry.
func TestSampleConfigsAreConsistent(t *testing.T) {
	t.Parallel()
	files := readNodeFiles(t)

	for i, f := range files {
		if diff := cmp.Diff(files[0].InitialCluster, f.InitialCluster); diff != "" {
			t.Errorf("initial_cluster differs between the sample configs (-n1.toml +n%d.toml):\n%s", i+1, diff)
		}
		if len(f.InitialCluster) != 3 {
			t.Fatalf("n%d.toml lists %d nodes, want 3", i+1, len(f.InitialCluster))
		}

		own := f.InitialCluster[i]
		want := []string{own.ID, own.HTTP, own.Health, own.Raft}
		got := []string{f.ID, f.HTTPListen, f.HealthListen, f.RaftListen}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("n%d.toml: the node's ID or addresses differ from its initial_cluster entry (-entry +node):\n%s", i+1, diff)
		}
		if f.DataDir != "tutorial-data/"+f.ID {
			t.Errorf("n%d.toml: data_dir = %q, want tutorial-data/%s", i+1, f.DataDir, f.ID)
		}
	}
}

func TestConfigCheckPrintsEachSettingAndItsSource(t *testing.T) {
	t.Parallel()
	cmd := exec.Command(filepath.Join(harness.Programs(t), "dengine-node"), "--config", "testdata/n1.toml", "--check")
	cmd.Dir, cmd.Env = filepath.Dir(testdata), harness.CleanEnv(t.TempDir())
	var stderr bytes.Buffer
	cmd.Stderr = &stderr

	got, err := cmd.Output()
	if err != nil {
		t.Fatalf("dengine-node --check: %v\n%s", err, stderr.String())
	}
	if stderr.Len() > 0 {
		t.Fatalf("dengine-node --check wrote to stderr:\n%s", stderr.String())
	}
	golden.Compare(t, filepath.Join(testdata, "n1.check.golden"), string(got))
}
