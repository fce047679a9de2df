package command

import (
	"io"
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// The backup command checks for a terminal before contacting the node. No node is running, so every
// case fails and only the error differs.
func TestBackupRefusesToWriteToTerminal(t *testing.T) {
	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		harness.Skip(t, "this machine has no pseudoterminals:", err)
	}
	defer terminal.Close()

	for flags, wantRefusal := range map[string]bool{
		"":                true,
		"--out /dev/ptmx": true,
		"--out /dev/null": false,
		"--format json":   true,
	} {
		args := append([]string{"dengine-node", "backup", "--at", t.TempDir()}, strings.Fields(flags)...)
		err := run(t.Context(), args, terminal, io.Discard, nil)
		refused := err != nil && strings.Contains(err.Error(), "refusing to write the backup to a terminal")
		if refused != wantRefusal {
			t.Errorf("backup %s: error = %v (should refuse to write to a terminal: %t)", flags, err, wantRefusal)
		}
	}
}
