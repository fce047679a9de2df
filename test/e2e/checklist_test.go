package e2e

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/dengine/dengine/test/harness"
)

// runChecklist runs the checklist on the cluster that doc has installed. It also breaks what each
// command checks, and requires the command to notice. It leaves the settings as it found them.
func runChecklist(doc *document) {
	doc.t.Helper()
	tests := map[string]func(*hosts, []check){ // keyed by a string that identifies the console block
		"grep quota":   testQuotaCheck,
		"num_connects": testFirewallChecks,
		"evil.example": testAllowedHostsCheck,
		"no-such-key":  testTokenChecks,
		"backup-check": testBackupChecks,
		`"state":"up"`: testBackendsCheck,
		"drill.log":    testDrill,
	}

	for _, block := range codeBlockRE.FindAllStringSubmatch(readRepoFile(doc.t, "docs/operating/checklist.md"), -1) {
		test := func(*hosts, []check) { doc.runConsoleBlock(block[2]) } // such as is-enabled, which our fake systemctl answers
		for key := range tests {
			if strings.Contains(block[2], key) {
				test = tests[key]
				delete(tests, key)
			}
		}
		test(doc.hosts, doc.parseConsoleBlock(block[2]))
	}

	for key := range tests {
		doc.t.Errorf("the checklist has no command that contains %q", key)
	}
}

// run runs the command and returns its output, and an error unless that matches the page line for
// line. Like a reader, it ignores the exit status, and any warnings on standard error.
func (c check) run() (string, error) {
	var stderr strings.Builder
	cmd := c.doc.shell(c.host, c.command)
	cmd.Stderr = &stderr
	stdout, _ := cmd.Output()
	out := string(stdout) + stderr.String()

	matches := func(line, want string) bool { return regexp.MustCompile("^" + c.doc.pattern(want)).MatchString(line) }
	if !slices.EqualFunc(slices.Collect(strings.Lines(string(stdout))), c.want, matches) {
		return out, fmt.Errorf("%s$ %s\n%s\nwant %q", c.host, c.command, out, c.want)
	}
	return out, nil
}

// mustPass waits until the command prints what the page shows.
func (c check) mustPass() {
	c.doc.t.Helper()
	harness.Eventually(c.doc.t, "the documented output", func() error { _, err := c.run(); return err })
}

// mustFail waits until the command's output differs from the page and contains symptom, which shows
// that it failed for the intended reason.
func (c check) mustFail(problem, symptom string) {
	c.doc.t.Helper()
	harness.Eventually(c.doc.t, "the checklist to notice that "+problem, func() error {
		out, err := c.run()
		if err == nil {
			return fmt.Errorf("the check passed: %s$ %s\n%s", c.host, c.command, out)
		}
		if !strings.Contains(out, symptom) {
			return fmt.Errorf("output does not contain %q: %s$ %s\n%s", symptom, c.host, c.command, out)
		}
		c.doc.t.Logf("when %s:\n%s$ %s\n%s", problem, c.host, c.command, out)
		return nil
	})
}

// restart restarts the node or balancer on each of the named hosts, one at a time.
func (h *hosts) restart(names ...string) {
	h.t.Helper()
	for _, name := range names {
		unit := "dengine-node"
		if name == "lb" {
			unit = "dengine-lb"
		}
		h.systemctl(name, []string{"restart", unit})
	}
}

// disableSetting comments out a setting in a host's config files, and returns a function that
// restores it.
func (h *hosts) disableSetting(host, name string) (restore func()) {
	h.t.Helper()
	h.run(host, "sed -i 's/^"+name+"/#&/' /etc/dengine/*.toml")
	return func() { h.run(host, "sed -i 's/^#"+name+"/"+name+"/' /etc/dengine/*.toml") }
}

func testQuotaCheck(h *hosts, checks []check) {
	c := checks[0]
	nodes := []string{"n1", "n2", "n3"}
	for _, host := range nodes {
		h.run(host, `echo 'max_data_bytes = "2MiB"' >>/etc/dengine/node.toml`)
	}
	h.restart(nodes...)
	h.run("lb", `head -c 650000 /dev/zero | tr "\0" x | curl --fail -X PUT --data-binary @- '10.0.0.9:8080/kv/filler/[1-3]'`)
	c.mustFail("the quota is nearly used up", "! 9")

	h.run("n1", "dengine-node kv delete --at /var/lib/dengine --prefix filler/")
	for _, host := range nodes {
		h.run(host, "sed -i /^max_data_bytes/d /etc/dengine/node.toml")
	}
	h.restart(nodes...)
	c.mustPass()
}

// addPublicAddresses gives a host the IPv4 and IPv6 addresses that the checklist uses as
// placeholders.
func (h *hosts) addPublicAddresses(host string) {
	h.t.Helper()
	suffix := map[string]string{"n1": "1", "n2": "2", "n3": "3", "lb": "9", "outside": "200"}[host]
	h.run(host, "ip address add 203.0.113."+suffix+"/24 dev eth0 && ip address add 2001:db8::"+suffix+"/64 dev eth0 nodad")
}

func testFirewallChecks(h *hosts, checks []check) {
	ipv4, ipv6 := checks[0], checks[1]
	ipv6.mustFail("the outside host has no IPv6 route", "")

	h.addPublicAddresses("outside")
	for _, name := range []string{"n1", "n2", "n3", "lb"} {
		h.addPublicAddresses(name)

		// Any server can stand in for sshd, and this one is already installed.
		sshd := h.get(name).Run(h.t, "root", strings.Fields("dengine-lb --listen :22 --admin-listen 127.0.0.1:0 n1,n2,n3"))
		defer sshd.Kill()
	}
	ipv4.mustPass()
	ipv6.mustPass()

	h.run("outside", "rm .curlrc") // it hides the progress meter, which users would see
	for _, c := range checks {
		if out, _ := c.run(); strings.Contains(out, "DL%") {
			h.t.Errorf("%s prints a progress meter:\n%s", c.command, out)
		}
	}

	h.run("n2", "nft delete table inet dengine")
	ipv4.mustFail("n2 has no firewall", "203.0.113.2:8081")
	h.run("n2", "nft -f /etc/dengine/firewall.nft")

	h.run("lb", "nft insert rule inet dengine input meta nfproto ipv6 accept")
	ipv6.mustFail("the balancer's firewall covers only IPv4", "[2001:db8::9]:8080")
	h.run("lb", "nft -f /etc/dengine/firewall.nft")
}

func testAllowedHostsCheck(h *hosts, checks []check) {
	c := checks[0]
	for host, symptom := range map[string]string{"n2": "not_found", "lb": "<html"} {
		restore := h.disableSetting(host, "allowed_hosts")
		h.restart(host)
		c.mustFail(host+" has no allowed_hosts", symptom)

		restore()
		h.restart(host)
		c.mustPass()
	}
}

func testTokenChecks(h *hosts, checks []check) {
	read, write := checks[0], checks[1]
	tokens, err := h.get("desk").Command("dengine-node token ops read: write: admin").Output()
	if err != nil {
		h.t.Fatalf("create a token: %v", err)
	}
	setTokens := func(host, extraLine string) {
		h.writeFile(h.get(host), "/etc/dengine/tokens", string(tokens)+extraLine)
		h.run(host, `for file in /etc/dengine/*.toml; do grep -q ^tokens $file || echo 'tokens = "/etc/dengine/tokens"' >>$file; done`)
		h.restart(host)
	}

	setTokens("n1", "")
	setTokens("n3", "")
	read.mustFail("n2 has no tokens", "key_not_found")
	write.mustFail("n2 has no tokens", "{}")

	setTokens("n2", "-  -  read: write: admin session\n")
	read.mustFail("n2 still has the line for anonymous clients", "key_not_found")
	write.mustFail("n2 still has the line for anonymous clients", "{}")

	setTokens("n2", "")
	write.mustFail("the balancer has no tokens", "unknown backend")

	setTokens("lb", "")
	read.mustPass()
	write.mustPass()

	// The other guides' commands send no token.
	nodes := []string{"n1", "n2", "n3"}
	for _, host := range append(nodes, "lb") {
		h.run(host, "sed -i /^tokens/d /etc/dengine/*.toml && rm /etc/dengine/tokens")
		if host != "lb" {
			h.run(host, "echo 'no_tokens = true' >>/etc/dengine/node.toml")
		}
		h.restart(host)
	}
	for _, host := range nodes {
		harness.Until(h.t, host+" to stop requiring tokens", func() bool {
			status, err := h.get(host).Command("curl -fsS localhost:10001/status").Output()
			return err == nil && !strings.Contains(string(status), "requires_tokens")
		})
		h.run(host, "sed -i /^no_tokens/d /etc/dengine/node.toml")
	}
}

func testBackupChecks(h *hosts, checks []check) {
	backup, restore, cleanUp := checks[0], checks[1], checks[2]
	backup.runAsShown()

	h.run(backup.host, "mv test.backup intact.backup && head -c -1 intact.backup >test.backup")
	restore.mustFail("the backup is truncated", "not a complete backup")

	h.run(backup.host, "mv intact.backup test.backup")
	restore.runAsShown()
	cleanUp.runAsShown()
}

// runAsShown runs the command like those on any other page, which may print more than is shown.
func (c check) runAsShown() {
	c.doc.t.Helper()
	c.doc.runCommand(c.host, c.command, c.want)
}

func testBackendsCheck(h *hosts, checks []check) {
	c := checks[0]
	c.mustPass()

	h.run("n2", "nft insert rule inet dengine input ip saddr 10.0.0.9 tcp dport 8081 reject with tcp reset")
	c.mustFail("the balancer cannot reach n2", "2")

	h.run("n2", "nft -f /etc/dengine/firewall.nft")
	c.mustPass()
}

func testDrill(h *hosts, checks []check) {
	drill, role := checks[:len(checks)-1], checks[len(checks)-1]
	for _, c := range drill {
		c.runAsShown()
	}

	// On a busy machine, n1 may have won another election since the drill, so choose the leader.
	h.transfer("n1")
	role.mustFail("n1 still leads", "leader")
	h.transfer("n2")
	role.mustPass()
}

// transfer makes the named node the leader.
func (h *hosts) transfer(name string) {
	h.t.Helper()
	harness.Eventually(h.t, name+" to lead", func() error {
		if out, err := h.get(name).Command("dengine-node transfer " + name).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}
