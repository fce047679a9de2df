package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// Running the same command line on every host must be enough to form a cluster, grow it and restore
// it from a backup.
func TestClusterFormsWhenAllHostsRunSameCommand(t *testing.T) {
	t.Parallel()
	// The host named "other" has to identify itself by IP address.
	addrs := map[string]string{"d-0": "10.0.0.1", "d-1": "10.0.0.2", "other": "10.0.0.3", "d-3": "10.0.0.4"}
	h := &hosts{t: t, all: harness.StartHosts(t, "", addrs)}
	h.writeFileOnAll("/etc/hosts", "10.0.0.1 d-0.nodes\n10.0.0.2 d-1.nodes\n10.0.0.3 d-2.nodes\n10.0.0.4 d-3.nodes\n")

	program, err := os.ReadFile(harness.Programs(t) + "/dengine-node")
	if err != nil {
		t.Fatal(err)
	}
	for _, host := range h.all {
		if err := os.WriteFile(host.Path("/usr/bin/dengine-node"), program, 0o755); err != nil {
			t.Fatal(err)
		}
	}

	nodes := make(map[string]*harness.Process)
	start := func(name string) {
		nodes[name] = h.all[name].Run(t, "root", []string{"dengine-node", "--cluster", "d-{0..2}.nodes"})
	}
	waitForOutput := func(name, command, want string) {
		t.Helper()
		harness.Eventually(t, command, func() error {
			if out, _ := h.all[name].Command("dengine-node " + command).CombinedOutput(); !strings.Contains(string(out), want) {
				return fmt.Errorf("output does not contain %q:\n%s", want, out)
			}
			return nil
		})
	}

	start("d-0")
	start("d-1")
	waitForOutput("d-1", "init --timeout 6s", "waiting for d-2")
	start("other")
	start("d-3")
	waitForOutput("d-0", "members", `create it with "dengine-node init"`)
	h.run("other", "dengine-node init")
	waitForOutput("d-3", "doctor", "4 of 4 serving")
	h.run("d-3", "dengine-node kv put colour blue")
	h.run("d-0", "dengine-node backup >backup")
	waitForOutput("d-1", "init", "already belongs to cluster")
	waitForOutput("d-0", "restore --supersede <backup", "never overwrites data")
	nodes["d-3"].Stop()
	waitForOutput("d-0", "doctor", "dengine-node remove d-3")

	delete(addrs, "d-3")
	for name := range addrs {
		nodes[name].Stop()
	}
	for name := range addrs {
		h.run(name, "rm -r /var/lib/dengine")
		start(name)
	}
	waitForOutput("d-0", "members", "run restore on d-0")
	waitForOutput("d-1", "doctor", "disks are mounted")
	h.run("d-0", "! dengine-node backup --out backup && ! dengine-node backup --stale --out backup")
	h.run("d-0", "dengine-node restore --supersede <backup")
	waitForOutput("other", "kv get colour", "blue")
}

// A node that continues a pattern need not be in any list, unlike one whose own settings name it.
func TestDoctorReportsOnlyOutdatedListsAfterGrowing(t *testing.T) {
	t.Parallel()
	doc := openDocument(t)
	doc.hosts = startHosts(t, doc.programs)
	h := doc.hosts
	h.writeFileOnAll("/etc/hosts", "10.0.0.1 n1\n10.0.0.2 n2\n10.0.0.3 n3\n10.0.0.4 n4\n")
	h.writeFileOnAll("/etc/nsswitch.conf", "hosts: files\n") // there is no DNS server to say that n5 doesn't exist
	h.writeFileOnAll("/etc/dengine/node.toml", `cluster = "n{1..3}"`)

	// Don't require a clean report, since a busy machine can cause disk and timer warnings.
	doc.runConsoleBlock(`
n1$ systemctl start --no-block dengine-node
n2$ systemctl start --no-block dengine-node
n3$ systemctl start --no-block dengine-node
n3$ dengine-node init
n4$ systemctl start dengine-node
n1$ dengine-node doctor
members   4 of 4 serving
settings  consistent across members`)

	h.writeFileOnAll("/etc/dengine/node.toml", `cluster = "n1,n2,n3,n4"`)
	h.writeFile(h.get("n1"), "/etc/dengine/node.toml", `cluster = "n1,n2,n3"`)
	for _, host := range []string{"n1", "n2", "n3", "n4"} {
		h.systemctl(host, []string{"restart", "dengine-node"})
	}
	doc.runCommand("n1", "dengine-node doctor", []string{"! the list of members is outdated: n4 is missing (n1)"})
}

// Each host behind a round-robin name would take it for its own, and start a separate cluster.
func TestNewNodeRefusesNameThatItSharesWithAnotherHost(t *testing.T) {
	t.Parallel()
	h := &hosts{t: t, all: harness.StartHosts(t, "", map[string]string{"db": "10.0.0.1"})}
	program := filepath.Join(harness.Programs(t), "dengine-node")
	if out, err := exec.Command("cp", program, h.get("db").Path("/tmp")).CombinedOutput(); err != nil {
		t.Fatalf("copy the program: %v\n%s", err, out)
	}
	h.writeFileOnAll("/tmp/member/node.json", "{}")
	h.writeFileOnAll("/etc/hosts", `
		10.0.0.1  shared.test db.test dual-stack.test
		10.0.0.2  shared.test db.test
		fd00::2   dual-stack.test
	`)

	const check = "GODEBUG=netdns=go /tmp/dengine-node --check "
	const refused = " 2>&1 | grep 'resolves to both'"
	for _, cluster := range []string{"shared.test", "shared.test --id shared", "db.test", "shared.test,10.0.0.3"} {
		h.run("db", check+"--data-dir /tmp/new --cluster "+cluster+refused)
		h.run("db", check+"--data-dir /tmp/member --cluster "+cluster)
	}
	h.run("db", check+"--data-dir /tmp/new --cluster shared.test,10.0.0.3 --id shared")
	h.run("db", check+"--data-dir /tmp/new --cluster dual-stack.test")

	h.run("db", "echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind")
	h.run("db", check+"--data-dir /tmp/new --cluster shared.test"+refused)
}
