package command_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/test/harness"
)

func TestMisplacedSecretIsNotPrinted(t *testing.T) {
	_, secret, err := access.New("ops", "admin")
	if err != nil {
		t.Fatal(err)
	}
	ports := harness.FreePorts(t, 3)
	node := "--id n1 --data-dir " + t.TempDir() + " --initial-cluster id=n1,raft=" + ports[0] +
		" --raft-listen " + ports[0] + " --http-listen " + ports[1] + " --health-listen " + ports[2]

	for _, args := range []string{
		node + " --tokens SECRET",
		node + " --tokens SECRET --check",
		node + " --tokens SECRET --config SECRET --config /dev/null",
		node + " --tokens SECRET --config SECRET --config /dev/null --check",
		"kv get a --timeout 1s --url http://" + ports[1] + "/SECRET",
		"kv get a --timeout 1s --url http://me:SECRET@" + ports[1],
		"members --at http://SECRET@" + ports[1],
		"kv get a --timeout SECRET",
		"SECRET",
	} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], strings.Fields(strings.ReplaceAll(args, "SECRET", secret))...)
		cmd.Env = childEnv("")
		out, err := cmd.CombinedOutput()
		if err == nil {
			t.Errorf("%s: succeeded, want an error", args)
		}
		if strings.Contains(string(out), strings.TrimPrefix(secret, "dng_")) {
			t.Errorf("%s: the output contains the secret:\n%s", args, out)
		}
	}
}
