package command_test

import (
	"bufio"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestKVWarnsWhileItCannotConnect(t *testing.T) {
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "kv", "get", "x")
	cmd.Env = childEnv("127.0.0.1:1")
	stderr, _ := cmd.StderrPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })

	got, _ := bufio.NewReader(stderr).ReadString('\n')
	if want := "cannot connect to 127.0.0.1:1, retrying"; !strings.HasPrefix(got, want) {
		t.Errorf("first line of stderr = %q, want prefix %q", got, want)
	}
}
