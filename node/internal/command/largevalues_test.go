package command

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestRestoreWarnsAboutValuesOverTheLimit(t *testing.T) {
	backup := filepath.Join(t.TempDir(), "keys.json")
	keys := `{"key":"at the limit","value":"1234"} {"key":"big","value":"12345"} {"key":"biggest\n","value":"123456"}`
	if err := os.WriteFile(backup, []byte(keys), 0o600); err != nil {
		t.Fatal(err)
	}

	for limit, want := range map[string]string{
		"4": `warning: the value of "biggest\n" is 6 bytes but the limit is 4, so it can be read but not written back; ` +
			"raise --max-value-bytes on every node (this is the largest of 2 values over the limit)\n",
		"6": "",
	} {
		for _, state := range []string{"stopped", "running"} {
			t.Run(state+" node with limit "+limit, func(t *testing.T) {
				n := newSingleNode(t)
				args := []string{"dengine-node", "restore", "--data-dir", n.dir}
				if state == "running" { // the node's limit applies, not the command's
					n.start(t, "--initial-cluster-state", "existing", "--max-value-bytes", limit)
				} else {
					args = append([]string{"dengine-node", "restore", "--max-value-bytes", limit}, n.flags...)
				}

				var stderr strings.Builder
				if err := run(t.Context(), append(args, backup), io.Discard, &stderr, nil); err != nil {
					t.Fatalf("restore: %v", err)
				}
				if stderr.String() != want {
					t.Errorf("stderr = %q, want %q", stderr.String(), want)
				}
			})
		}
	}
}
