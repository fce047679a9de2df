package harness

import (
	_ "embed" // for hostScript
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"testing"
)

// A Host simulates a separate machine, with its own network namespace, hostname and file system.
// The file system is a copy-on-write view of the local root directory or of another system image.
type Host struct {
	Name   string
	addr   netip.Addr
	root   string // system image, or empty if the host does not run systemd
	bridge *Host

	process *Process // creates the namespaces
	pid     int      // process that keeps the namespaces alive during the test
	nsFlags []string // nsenter flags for entering the namespaces
}

//go:embed host.sh
var hostScript string

// CgroupPrefix is the name prefix of the cgroups created for hosts that run systemd. The script
// that runs the test is responsible for removing them.
const CgroupPrefix = "dengine-test-"

// StartHosts creates hosts on an isolated 10.0.0.0/24 network and removes them when the test
// finishes. addrs maps hostnames to IP addresses.
//
// If root is set, each host boots systemd from the system image in that directory. Otherwise, the
// hosts see the local machine's files and do not run systemd. The test is skipped unless it is
// running as root.
func StartHosts(t testing.TB, root string, addrs map[string]string) map[string]*Host {
	t.Helper()
	if out, err := exec.Command("unshare", "--net", "--mount", "ip", "link").CombinedOutput(); err != nil {
		Skip(t, fmt.Sprintf("the test needs network namespaces, which this machine does not allow: %v, %s", err, out))
	}

	// The switch also holds the hosts' changed files, so that they survive a reboot.
	_, pid := startNamespace(t, "switch", "unshare", "--net", "--mount", "sh", "-c",
		"mount -t tmpfs tmpfs /mnt && ip link add switch type bridge && ip link set switch up && echo up $$ && exec sleep infinity")
	bridge := &Host{Name: "switch", pid: pid, nsFlags: []string{"--net", "--mount"}}

	hosts := make(map[string]*Host)
	for name, addr := range addrs {
		hosts[name] = &Host{Name: name, addr: netip.MustParseAddr(addr), root: root, bridge: bridge}
		hosts[name].boot(t)
	}
	return hosts
}

// Reboot cuts the power to a host that runs systemd and boots it again. The host keeps its files and
// the address that it was created with, but loses its other addresses, routes and firewall rules.
// Reboot doesn't wait for systemd to start any units.
func (h *Host) Reboot(t testing.TB) {
	t.Helper()
	if h.root == "" {
		t.Fatalf("cannot reboot %s, because it does not run systemd", h.Name)
	}

	mustRun(t, h.bridge.command("ip", "link", "delete", "to-"+h.Name))
	h.process.Kill()
	Until(t, h.Name+" to power off", func() bool { return !Alive(h.pid) })
	h.boot(t)
}

// boot creates the host's namespaces and connects it to the switch.
func (h *Host) boot(t testing.TB) {
	t.Helper()
	h.nsFlags = []string{"--net", "--mount", "--uts", "--root"}
	unshare := []string{"unshare", "--net", "--mount", "--uts", "sh", "-c", hostScript, "sh", h.Name, "/"}
	if h.root != "" {
		h.nsFlags = append(h.nsFlags, "--pid", "--cgroup", "--ipc")
		unshare = []string{"unshare", "--net", "--mount", "--uts", "--ipc", "sh", "-c", hostScript, "sh", h.Name, h.root, CgroupPrefix + h.Name}
	}
	h.process, h.pid = startNamespace(t, h.Name, "nsenter", h.bridge.nsenterArgs(unshare...)...)

	// A fixed MAC address keeps the other hosts' ARP caches valid after a reboot.
	mac := net.HardwareAddr(append([]byte{2, 0}, h.addr.AsSlice()...))
	mustRun(t, h.bridge.command("ip", "link", "add", "to-"+h.Name, "type", "veth",
		"peer", "name", "eth0", "address", mac.String(), "netns", strconv.Itoa(h.pid)))
	mustRun(t, h.bridge.command("ip", "link", "set", "to-"+h.Name, "master", "switch", "up"))
	mustRun(t, h.command("sh", "-c", "hostname "+h.Name+
		" && ip link set lo up && ip link set eth0 up && ip addr add "+h.addr.String()+"/24 dev eth0"))
}

var namespaceReadyRE = regexp.MustCompile(`(?m)^up (\d+)$`)

// startNamespace runs a program that creates namespaces, and waits for it to print the PID of a
// process inside them.
func startNamespace(t testing.TB, name, program string, args ...string) (p *Process, pid int) {
	t.Helper()
	p = StartProcess(t, "/", program, args)
	p.Name = name
	t.Cleanup(p.Kill) // also kills its children

	Eventually(t, name, func() error {
		if !p.Running() {
			t.Fatalf("%s exited: %s", name, p.Log())
		}
		match := namespaceReadyRE.FindStringSubmatch(p.Log())
		if match == nil {
			return errors.New("not ready yet")
		}
		var err error
		pid, err = strconv.Atoi(match[1])
		return err
	})
	return p, pid
}

func mustRun(t testing.TB, cmd *exec.Cmd) {
	t.Helper()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", cmd.Args, err, out)
	}
}

// nsenterArgs returns the nsenter arguments for running command on the host.
func (h *Host) nsenterArgs(command ...string) []string {
	return slices.Concat([]string{"--target", strconv.Itoa(h.pid)}, h.nsFlags, []string{"--"}, command)
}

func (h *Host) command(args ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", h.nsenterArgs(args...)...)
	cmd.Dir, cmd.Env = "/", append(CleanEnv("/root"), hostEnv...)
	return cmd
}

// Path translates a path on the host into one that the test process can open.
func (h *Host) Path(name string) string { return fmt.Sprintf("/proc/%d/root%s", h.pid, name) }

// Command returns a command that runs a shell script in the host's /root directory.
func (h *Host) Command(text string) *exec.Cmd { return h.command("sh", "-c", "cd /root && "+text) }

// Run starts a program on the host as the given user and stops it when the test finishes.
func (h *Host) Run(t testing.TB, user string, command []string, env ...string) *Process {
	t.Helper()
	asUser := []string{"setpriv", "--reuid", user, "--regid", user, "--init-groups", "--pdeathsig", "KILL", "--"}
	p := StartProcess(t, "/", "nsenter", h.nsenterArgs(append(asUser, command...)...), slices.Concat([]string{"HOME=/root"}, hostEnv, env)...)
	p.Name = command[0] + " on " + h.Name
	return p
}

var hostEnv = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "TMPDIR=/tmp"}
