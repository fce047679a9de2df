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

// Host is a network namespace with a host name and a file system of its own, in which a test runs commands as on another machine. The
// file system starts as a copy-on-write view of this machine's files, or of another root directory.
type Host struct {
	Name string
	pid  int      // of a process inside the host, which ends with the test
	join []string // flags of nsenter that select the namespaces
}

//go:embed host.sh
var hostScript string

// HostGroup is the prefix of the cgroups of hosts that run systemd. The caller of the test removes these cgroups.
const HostGroup = "dengine-test-"

// Hosts creates hosts on an isolated network, 10.0.0.0/24. addrs has their addresses by name. The hosts are removed
// when the test ends. root is the root directory of another system, whose systemd is started; if root is "", the hosts
// have this machine's files and no systemd. Only root can create hosts: the test is skipped for other users.
func Hosts(t testing.TB, root string, addrs map[string]string) map[string]*Host {
	t.Helper()
	if out, err := exec.Command("unshare", "--net", "--mount", "ip", "link").CombinedOutput(); err != nil {
		Skip(t, fmt.Sprintf("the test needs network namespaces, which this machine does not allow: %v, %s", err, out))
	}
	up := regexp.MustCompile(`(?m)^up (\d+)$`)
	hold := func(name string, args ...string) (pid int) {
		p := Foreign(t, "/", "unshare", args)
		p.Name = name
		t.Cleanup(p.Kill) // also ends the programs that it has started
		Eventually(t, name, func() error {
			if !p.Running() {
				t.Fatalf("%s: %s", name, p.Log())
			}
			output := up.FindStringSubmatch(p.Log())
			if output == nil {
				return errors.New("it is not ready")
			}
			var err error
			pid, err = strconv.Atoi(output[1])
			return err
		})
		return pid
	}
	pid := hold("switch", "--net", "sh", "-c", "ip link add switch type bridge && ip link set switch up && echo up $$ && exec sleep infinity")
	wire := &Host{Name: "switch", pid: pid, join: []string{"--net"}}
	out := make(map[string]*Host)
	for name, addr := range addrs {
		h := &Host{Name: name, join: []string{"--net", "--mount", "--uts", "--root"}}
		if root == "" {
			h.pid = hold(name, "--net", "--mount", "--uts", "sh", "-c", hostScript, "sh", "/")
		} else {
			h.pid = hold(name, "--net", "--mount", "--uts", "--ipc", "sh", "-c", hostScript, "sh", root, HostGroup+name)
			h.join = append(h.join, "--pid", "--cgroup", "--ipc")
		}
		out[name] = h
		for _, step := range []*exec.Cmd{
			wire.command("ip", "link", "add", "to-"+name, "type", "veth", "peer", "name", "eth0", "netns", strconv.Itoa(h.pid)),
			wire.command("ip", "link", "set", "to-"+name, "master", "switch", "up"),
			h.command("sh", "-c", "hostname "+name+" && ip link set lo up && ip link set eth0 up && ip addr add "+addr+"/24 dev eth0"),
		} {
			if output, err := step.CombinedOutput(); err != nil {
				t.Fatalf("%v: %v\n%s", step.Args, err, output)
			}
		}
	}
	return out
}

// enter returns the arguments with which nsenter runs a command on the host.
func (h *Host) enter(command ...string) []string {
	return slices.Concat([]string{"--target", strconv.Itoa(h.pid)}, h.join, []string{"--"}, command)
}

func (h *Host) command(words ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", h.enter(words...)...)
	cmd.Dir, cmd.Env = "/", append(QuietEnv("/root"), hostEnv...)
	return cmd
}

// Path returns the path on this machine of a file on the host.
func (h *Host) Path(name string) string { return fmt.Sprintf("/proc/%d/root%s", h.pid, name) }

// Command returns a shell command that runs on the host in /root.
func (h *Host) Command(text string) *exec.Cmd { return h.command("sh", "-c", "cd /root && "+text) }

// Run runs a program on the host as the given user until the test ends.
func (h *Host) Run(t testing.TB, user string, command []string, env ...string) *Process {
	t.Helper()
	as := []string{"setpriv", "--reuid", user, "--regid", user, "--init-groups", "--pdeathsig", "KILL", "--"}
	p := Foreign(t, "/", "nsenter", h.enter(append(as, command...)...), slices.Concat([]string{"HOME=/root"}, hostEnv, env)...)
	p.Name = command[0] + " on " + h.Name
	return p
}

var hostEnv = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "TMPDIR=/tmp"}
