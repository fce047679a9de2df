package harness

import (
	_ "embed" // for hostScript
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"testing"
)

// A Host simulates a separate machine, with its own network namespace, hostname and file system.
// The file system is a copy-on-write view of the local root directory or of another system image.
type Host struct {
	Name    string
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

	readyRE := regexp.MustCompile(`(?m)^up (\d+)$`)
	startNamespace := func(name string, args ...string) (pid int) {
		p := StartProcess(t, "/", "unshare", args)
		p.Name = name
		t.Cleanup(p.Kill) // also kills its children

		Eventually(t, name, func() error {
			if !p.Running() {
				t.Fatalf("%s exited: %s", name, p.Log())
			}
			match := readyRE.FindStringSubmatch(p.Log())
			if match == nil {
				return errors.New("not ready yet")
			}
			var err error
			pid, err = strconv.Atoi(match[1])
			return err
		})
		return pid
	}

	pid := startNamespace("switch", "--net", "sh", "-c",
		"ip link add switch type bridge && ip link set switch up && echo up $$ && exec sleep infinity")
	bridge := &Host{Name: "switch", pid: pid, nsFlags: []string{"--net"}}

	hosts := make(map[string]*Host)
	for name, addr := range addrs {
		h := &Host{Name: name, nsFlags: []string{"--net", "--mount", "--uts", "--root"}}
		if root == "" {
			h.pid = startNamespace(name, "--net", "--mount", "--uts", "sh", "-c", hostScript, "sh", "/")
		} else {
			h.pid = startNamespace(name, "--net", "--mount", "--uts", "--ipc", "sh", "-c", hostScript, "sh", root, CgroupPrefix+name)
			h.nsFlags = append(h.nsFlags, "--pid", "--cgroup", "--ipc")
		}
		hosts[name] = h

		for _, step := range []*exec.Cmd{
			bridge.command("ip", "link", "add", "to-"+name, "type", "veth", "peer", "name", "eth0", "netns", strconv.Itoa(h.pid)),
			bridge.command("ip", "link", "set", "to-"+name, "master", "switch", "up"),
			h.command("sh", "-c", "hostname "+name+
				" && ip link set lo up && ip link set eth0 up && ip addr add "+addr+"/24 dev eth0"),
		} {
			if out, err := step.CombinedOutput(); err != nil {
				t.Fatalf("%v: %v\n%s", step.Args, err, out)
			}
		}
	}
	return hosts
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
