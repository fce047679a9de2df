package main

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"github.com/dengine/dengine/test/harness"
)

// isolate re-executes this program in a new network namespace, with a bridge for server.start to
// attach the servers to. Everything else runs in that namespace, which disappears when its last
// process exits. In the re-executed process, isolate does nothing.
func isolate() error {
	const isolatedEnv = "PATRONI_ISOLATED=1"
	if os.Getenv("PATRONI_ISOLATED") != "" {
		return nil
	}
	if os.Geteuid() != 0 {
		return fmt.Errorf("only root can create the hosts: run make patroni as root")
	}

	unshare, err := harness.LookPath("unshare")
	if err != nil {
		return err
	}
	const script = `ip link set lo up
ip link add switch type bridge
ip addr add 10.0.0.9/24 dev switch
ip link set switch up
exec "$0" "$@"`
	return syscall.Exec(unshare, append([]string{unshare, "--net", "sh", "-ec", script}, os.Args...), append(os.Environ(), isolatedEnv))
}

// start runs Patroni on a simulated host with its own IP address and PID namespace.
func (s *server) start(t harness.T, dir, patroni, config string) {
	t.Helper()
	const script = `nsenter --target $PPID --net sh -ec "ip link add $0 type veth peer name eth0 netns $$; ip link set $0 master switch up"
ip link set lo up
ip addr add $1/24 dev eth0
ip link set eth0 up
shift
exec "$@"`

	s.host = harness.StartProcess(t, dir, "unshare", []string{"--net", "sh", "-ec", script, s.name, s.ip,
		"unshare", "--pid", "--ipc", "--mount-proc", "--fork", "--kill-child",
		"setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=KILL",
		patroni, config}, "LC_ALL=C.UTF-8")
	s.host.Name = s.name
	t.Cleanup(s.host.Kill) // unshare ignores SIGTERM
}

// powerOff simulates a power failure. The host stops sending packets without even closing its
// connections.
func (s *server) powerOff(t harness.T) {
	t.Helper()
	if out, err := exec.Command("ip", "link", "set", s.name, "down").CombinedOutput(); err != nil {
		t.Fatalf("take the link %s down: %v: %s", s.name, err, out)
	}
	s.host.Kill()
}
