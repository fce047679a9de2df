package command

import (
	"bufio"
	"context"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
	"github.com/urfave/cli/v2"
)

func TestProgressIsOnlyShownOnTerminal(t *testing.T) {
	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		harness.Skip(t, "this machine has no pseudoterminals:", err)
	}
	defer terminal.Close()

	writeOneItem := func(stderr io.Writer) {
		c := cli.NewContext(&cli.App{ErrWriter: stderr}, nil, nil)
		items := func(yield func(client.Item, error) bool) { yield(client.Item{}, nil) }
		write := func(context.Context, []client.Item) error { return nil }
		checkError(t, "writeInBatches", writeInBatches(c, io.Discard, items, write, new(int), func() string { return "working" }), "")
	}

	var log strings.Builder
	writeOneItem(&log)
	if log.Len() > 0 {
		t.Errorf("stderr = %q, want nothing when it is not a terminal", &log)
	}

	writeOneItem(terminal)
	io.WriteString(terminal, "$")
	echo, err := bufio.NewReader(terminal).ReadString('$')
	if err != nil {
		harness.Skip(t, "this kernel's pseudoterminals don't echo what is written to them:", err)
	}
	checkOutput(t, "progress", echo, "working")
}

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
