package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

var (
	goServiceSetupRE = regexp.MustCompile("(?s)\n## Running under systemd\n.*?```sh\n(.*?)```")
	drillRE          = regexp.MustCompile(`(?s)n1\$ dengine-node transfer .*?none failed\n`)
)

// A Go service that is installed as docs/guides/go-service.md describes must stay closed to outside
// hosts after a reboot, although its unit is not named dengine-*.
func TestGoServiceUnderSystemd(t *testing.T) {
	t.Parallel()
	if os.Getenv("DENGINE_TEST_ROOT") == "" {
		harness.Skip(t, "the test needs hosts that boot systemd: run deploy/package/test.sh")
	}
	doc := installGoService(t)
	h := doc.hosts
	runGoServiceDrill(doc)

	// The user's own rules are loaded at boot, by a file that starts by flushing all others.
	for _, name := range []string{"n1", "n2"} {
		h.writeFile(h.get(name), "/etc/nftables.conf", "flush ruleset\ntable inet users_own {}\n")
		h.run(name, "systemctl enable nftables")
	}
	// n2 has a unit that doesn't load the rules itself, like one that was written from scratch.
	h.run("n2", "sed -i /firewall.nft/d /etc/systemd/system/signup.service")

	for _, name := range []string{"n1", "n2"} {
		h.get(name).Reboot(t)
		h.run(name, "ip route add default dev eth0")
		h.waitForUnit(name, "signup")

		h.run(name, "nft list table inet users_own # must survive")
		checkNodeFirewall(h, name)
	}

	// The guide's unit restores rules that have been flushed, and doesn't start without them.
	h.run("n1", "nft flush ruleset")
	h.run("outside", "curl n1:10001/livez # only the firewall keeps this host away")
	h.run("n1", "systemctl restart signup")
	checkNodeFirewall(h, "n1")
	h.run("n1", "echo invalid >>/etc/dengine/firewall.nft && ! systemctl restart signup")

	// The rules are optional, and so is nftables.
	h.run("n1", "rm /etc/dengine/firewall.nft /usr/sbin/nft && systemctl restart signup")
}

// installGoService follows the installation guide up to the point where it starts the nodes, and
// then starts test/bank as the Go service in docs/guides/go-service.md.
func installGoService(t *testing.T) *document {
	t.Helper()
	doc := openDocument(t, "docs/operating/install.md")
	doc.hosts = startHosts(t, doc.programs)
	var found bool
	if doc.text, _, found = strings.Cut(doc.text, "```console\nn1$ systemctl enable"); !found {
		t.Fatal("docs/operating/install.md does not start the nodes with systemctl enable")
	}
	doc.run()

	setup := goServiceSetupRE.FindStringSubmatch(readRepoFile(t, "docs/guides/go-service.md"))
	if setup == nil {
		t.Fatal("docs/guides/go-service.md has no commands for running under systemd")
	}
	nodes := []string{"n1", "n2", "n3"}
	for _, name := range nodes {
		cp := exec.Command("cp", filepath.Join(doc.programs, "bank"), doc.hosts.get(name).Path("/root/signup"))
		if out, err := cp.CombinedOutput(); err != nil {
			t.Fatalf("copy the service to %s: %v\n%s", name, err, out)
		}
		doc.hosts.run(name, "set -e\n"+setup[1])
	}
	doc.hosts.run("n1", "dengine-node init")

	for _, name := range nodes {
		doc.hosts.waitForUnit(name, "signup")
	}
	return doc
}

// waitForUnit waits until systemd reports that a unit has started.
func (h *hosts) waitForUnit(host, unit string) {
	h.t.Helper()
	harness.Eventually(h.t, unit+" to start on "+host, func() error {
		if out, err := h.get(host).Command("systemctl is-active " + unit).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// checkNodeFirewall verifies that only the local network can connect to a node's ports.
func checkNodeFirewall(h *hosts, name string) {
	h.t.Helper()
	for _, port := range []string{"8081", "9081", "10001"} {
		checkOnlyLocalAccess(h, name+":"+port)
	}
}

// checkUnitsLoadFirewall verifies that the package enables the firewall unit, and that all of its
// units load the rules. Unlike TestGoServiceUnderSystemd, it doesn't need systemd.
func checkUnitsLoadFirewall(h *hosts) {
	h.t.Helper()
	for _, unit := range []string{"sysinit.target.wants/dengine-firewall", "dengine-node", "dengine-lb"} {
		h.run("n1", "grep '^ExecStart.*nft -f /etc/dengine/firewall.nft' /usr/lib/systemd/system/"+unit+".service")
	}
}

// runGoServiceDrill runs the checklist's failover drill with the changes that it gives for a Go
// service.
func runGoServiceDrill(doc *document) {
	doc.t.Helper()
	doc.hosts.writeFile(doc.hosts.get("lb"), "/etc/dengine/lb.toml", "listen = \":8080\"\nbackend = \"n1,n2,n3\"\n")
	doc.hosts.run("lb", "systemctl start dengine-lb")

	drill := drillRE.FindString(readRepoFile(doc.t, "docs/operating/checklist.md"))
	drill = strings.NewReplacer("dengine-node", "signup", ">drill.log", "/branches/a >drill.log").Replace(drill)
	doc.runConsoleBlock(drill + "slowest request: a GET, …")
}
