package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"

	"github.com/dengine/dengine/test/harness"
)

// isolate re-executes this program in a new network namespace, with a bridge for host.start to
// attach the servers to. Everything else runs in that namespace, which disappears when its last
// process exits. In the re-executed process, isolate does nothing.
func isolate() error {
	const isolatedEnv = "SYSTEMS_ISOLATED=1"
	if os.Getenv("SYSTEMS_ISOLATED") != "" {
		return nil
	}
	if os.Geteuid() != 0 {
		return fmt.Errorf("only root can create Patroni's hosts: run this as root, or leave out patroni")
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
	harness.Cleanup()
	return syscall.Exec(unshare, append([]string{unshare, "--net", "sh", "-ec", script}, os.Args...), append(os.Environ(), isolatedEnv))
}

// A host is a simulated machine with its own IP address and PID namespace.
type host struct {
	name, ip  string
	process   *harness.Process // killing it kills everything on the host; nil if the host is off
	unplugged bool
}

// start boots the host and runs a command on it as the user postgres.
func (h *host) start(t harness.T, dir string, command ...string) {
	t.Helper()
	const script = `nsenter --target $PPID --net sh -ec "ip link add $0 type veth peer name eth0 netns $$; ip link set $0 master switch up"
ip link set lo up
ip addr add $1/24 dev eth0
ip link set eth0 address 02:00:00:00:00:0${1##*.} up
shift
exec "$@"`

	h.process = harness.StartProcess(t, dir, "unshare", append([]string{"--net", "sh", "-ec", script, h.name, h.ip,
		"unshare", "--pid", "--ipc", "--mount-proc", "--fork", "--kill-child",
		"setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=KILL"}, command...), "LC_ALL=C.UTF-8")
	h.process.Name = h.name
	t.Cleanup(h.process.Kill) // unshare ignores SIGTERM
}

// unplug makes the host stop sending packets, without even closing its connections.
func (h *host) unplug(t harness.T) {
	t.Helper()
	execute(t, "ip", "link", "set", h.name, "down")
	h.unplugged = true
}

// stop kills everything on the host, so that it can start again.
func (h *host) stop(t harness.T) {
	t.Helper()
	execute(t, "ip", "link", "delete", h.name)
	pids := h.pids(t)
	h.process.Kill()
	harness.Until(t, h.name+" to stop", func() bool { return !slices.ContainsFunc(pids, harness.Alive) })
	h.process, h.unplugged = nil, false
}

// signal sends s to the host's processes whose name starts with prefix.
func (h *host) signal(t harness.T, prefix string, s syscall.Signal) {
	t.Helper()
	for _, pid := range h.pids(t) {
		if name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)); strings.HasPrefix(string(name), prefix) {
			_ = syscall.Kill(pid, s) // it may have just exited
		}
	}
}

// pids returns the IDs that the host's processes have outside it, with parents before their children.
func (h *host) pids(t harness.T) []int {
	t.Helper()
	all, err := procfs.AllProcs()
	if err != nil {
		t.Fatal(err)
	}
	children := map[int][]int{}
	for _, p := range all {
		if stat, err := p.Stat(); err == nil { // otherwise, it has just exited
			children[stat.PPID] = append(children[stat.PPID], stat.PID)
		}
	}

	pids := children[h.process.PID()]
	for i := 0; i < len(pids); i++ {
		pids = append(pids, children[pids[i]]...)
	}
	return pids
}

func execute(t harness.T, command ...string) {
	t.Helper()
	if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(command, " "), err, out)
	}
}
