package e2e

import (
	"bytes"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/BurntSushi/toml"
	"github.com/dengine/dengine/test/golden"
	"github.com/dengine/dengine/test/harness"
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
func nodeFiles(t *testing.T) []nodeFile {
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
func TestNodeFilesAgree(t *testing.T) {
	t.Parallel()
	files := nodeFiles(t)

	for i, f := range files {
		if !slices.Equal(f.InitialCluster, files[0].InitialCluster) {
			t.Errorf("initial_cluster of n%d.toml differs from that of n1.toml", i+1)
		}
		if len(f.InitialCluster) != 3 {
			t.Fatalf("n%d.toml lists %d nodes, want 3", i+1, len(f.InitialCluster))
		}

		own := f.InitialCluster[i]
		if own.ID != f.ID || own.HTTP != f.HTTPListen || own.Health != f.HealthListen || own.Raft != f.RaftListen {
			t.Errorf("the listen addresses in n%d.toml differ from those in its initial_cluster: %+v", i+1, f)
		}
		if f.DataDir != "data/"+f.ID {
			t.Errorf("n%d.toml: data_dir = %q, want data/%s", i+1, f.DataDir, f.ID)
		}
	}
}

func TestNodeFileCheck(t *testing.T) {
	t.Parallel()
	cmd := exec.Command(filepath.Join(harness.Programs(t), "dengine-node"), "--config", "testdata/n1.toml", "--check")
	cmd.Dir, cmd.Env = filepath.Dir(testdata), harness.QuietEnv(t.TempDir())
	var stderr bytes.Buffer
	cmd.Stderr = &stderr

	got, err := cmd.Output()
	if err != nil || stderr.Len() > 0 {
		t.Fatalf("dengine-node --check: got %v, want no error and an empty stderr:\n%s", err, stderr.String())
	}
	golden.Compare(t, filepath.Join(testdata, "n1.check.golden"), string(got))
}
