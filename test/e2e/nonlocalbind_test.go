package e2e

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// Hosts that run keepalived can often bind to any address, so binding doesn't show which are theirs.
func TestNodeFindsItsAddressIfItCanBindToAny(t *testing.T) {
	t.Parallel()
	host := harness.StartHosts(t, "", map[string]string{"host": "10.0.0.2"})["host"]
	program := filepath.Join(harness.Programs(t), "dengine-node")
	if out, err := exec.Command("cp", program, host.Path("/root")).CombinedOutput(); err != nil {
		t.Fatalf("copy the program: %v\n%s", err, out)
	}
	const setUp = "echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind && echo 1 >/proc/sys/net/ipv6/ip_nonlocal_bind && " +
		"ip address add 10.0.0.12/24 dev eth0 && " +
		"ip address add fd00::2/64 dev eth0 nodad && ip address add fd00::12/64 dev eth0 nodad"
	if out, err := host.Command(setUp).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", setUp, err, out)
	}

	for cluster, want := range map[string]string{
		"10.0.0.1,10.0.0.2,10.0.0.3":  `id = "ip-10-0-0-2"`,
		"10.0.0.1,10.0.0.12,10.0.0.3": `id = "ip-10-0-0-12"`,
		"fd00::1,fd00::2,fd00::3":     `id = "ip-fd00--2"`,
		"fd00::1,fd00::12,fd00::3":    `id = "ip-fd00--12"`,
		"10.0.0.2,host":               `id = "host"`,
		"10.0.0.1":                    "cannot tell which",
	} {
		out, _ := host.Command("./dengine-node --check --cluster " + cluster).CombinedOutput() // the output includes any error
		if !strings.Contains(string(out), want) {
			t.Errorf("--cluster %s: output = %s, want it to contain %q", cluster, out, want)
		}
	}
}
