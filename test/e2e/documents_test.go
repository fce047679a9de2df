package e2e

import (
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// Every message listed in docs/operating/troubleshooting.md must appear in the node's source code.
func TestTroubleshootingGuideQuotesRealMessages(t *testing.T) {
	t.Parallel()
	doc, err := os.ReadFile("../../docs/operating/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}

	var source strings.Builder
	err = filepath.WalkDir("../../node", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		source.Write(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	source.WriteString(healthcheck.ReasonRemoved + "\n" + healthcheck.ReasonNotAdded) // shared with the launcher

	_, table, _ := strings.Cut(string(doc), "\n## Messages\n")
	messages := regexp.MustCompile("(?m)^\\| `(.*?)` \\|").FindAllStringSubmatch(table, -1)
	if len(messages) == 0 {
		t.Fatal("docs/operating/troubleshooting.md has no table of messages")
	}
	for _, m := range messages {
		if !strings.Contains(source.String(), m[1]) {
			t.Errorf("docs/operating/troubleshooting.md lists %q, which does not appear in the node's source", m[1])
		}
	}
}

// TestREADME runs the commands in README.md and its Python example.
func TestREADME(t *testing.T) {
	t.Parallel()
	t.Run("local cluster", testREADMECluster)
	t.Run("balancer with nodes", testREADMEBalancer)
	t.Run("balancer with other servers", testREADMEOtherServers)
}

// balancerSectionRE matches the part of the README that needs the first cluster to be stopped.
var balancerSectionRE = regexp.MustCompile(`(?s)## Run the balancer\n.*?\n## `)

func testREADMEBalancer(t *testing.T) {
	t.Parallel()
	doc := openDocument(t, "README.md")
	t.Cleanup(func() { _ = doc.shell("", "dengine-up down").Run() })

	// Each command runs in its own shell, where $! is not set.
	section := balancerSectionRE.FindString(doc.text)
	doc.text = strings.Replace(section, "$ kill $! &&", "$ curl localhost:8080/kv/colour\nred\n$ kill %1\n$", 1)
	doc.run()
	if len(doc.jobs) != 1 {
		t.Errorf("the section started %d background jobs, want just the balancer", len(doc.jobs))
	}
}

func testREADMEOtherServers(t *testing.T) {
	t.Parallel()
	doc := openDocument(t, "README.md")
	command := regexp.MustCompile("bin/dengine-lb --primary-path[^`]*").FindString(doc.text)
	for port, status := range map[string]int{"3001": 200, "4001": 503, "3002": 200, "4002": 200} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			fmt.Fprint(w, "served by ", port)
		}))
		t.Cleanup(server.Close)
		command = regexp.MustCompile(`127\.0\.0\.1:`+port+`\b`).ReplaceAllString(command, server.Listener.Addr().String())
	}

	doc.startJob("", command)
	doc.runCommand("", "curl localhost:8088/readyz", []string{`{"ready":true}`})
	doc.runCommand("", "curl -X POST localhost:8080/", []string{"served by 3002"})
}

func testREADMECluster(t *testing.T) {
	t.Parallel()
	doc := openDocument(t, "README.md")
	doc.text = balancerSectionRE.ReplaceAllString(doc.text, "## ")
	doc.run()

	if _, err := harness.LookPath("python3"); err != nil {
		harness.Skip(t, err)
	}
	module, err := filepath.Abs("../../client/python")
	if err != nil {
		t.Fatal(err)
	}
	program := regexp.MustCompile("(?s)```python\n(.*?)```").FindStringSubmatch(doc.text)[1]
	doc.vars = []string{"PYTHONPATH=" + module, "PYTHONDONTWRITEBYTECODE=1", "PROGRAM=" + program}
	doc.runCommand("", `python3 -c "$PROGRAM"`, []string{"visitor 1"})
}

// Run the tutorial using the configuration files that it refers to.
func TestTutorialCommandsWork(t *testing.T) {
	t.Parallel()
	haproxy, err := harness.LookPath("haproxy")
	if err != nil {
		harness.Skip(t, err)
	}

	doc := openDocument(t, "docs/tutorial.md")
	doc.text = strings.ReplaceAll(doc.text, "$ haproxy ", "$ "+haproxy+" ")
	for _, name := range []string{"testdata/n1.toml", "testdata/n2.toml", "testdata/n3.toml", "deploy/proxies/haproxy.cfg"} {
		doc.copyFile(name)
	}
	// Use long timeouts so that the leader only changes when the tutorial expects it to.
	doc.vars = []string{"DENGINE_HEARTBEAT_TIMEOUT=10s", "DENGINE_DISK_TIMEOUT=10s"}
	doc.runCommand("", "mkdir -p data/n1", nil) // where the README keeps its data
	doc.run()

	for _, job := range doc.jobs {
		job.Kill()
	}
	doc.runCommand("", regexp.MustCompile(`(?m)^rm .*`).FindString(doc.text), nil)
	doc.runCommand("", "rmdir data/n1 # fails if the tutorial used or deleted it", nil)
}

func TestBalancerGuideHasWorkingCommands(t *testing.T) {
	t.Parallel()
	openDocument(t, "docs/guides/balancer.md").run()
}

func TestLocalClusterGuideHasWorkingCommands(t *testing.T) {
	t.Parallel()
	openDocument(t, "docs/guides/local-cluster.md").run()
}

// TestOperations runs the commands in the operator guides, in order, on simulated hosts.
func TestOperations(t *testing.T) {
	t.Parallel()
	doc := openDocument(t, "docs/operating/install.md")
	doc.hosts = startHosts(t, doc.programs)
	doc.hosts.run("n3", "mkdir -p /var/lib/dengine && mount --bind /var/lib/dengine /var/lib/dengine # simulate a data disk")
	doc.hosts.run("n1", "nft add table inet users_own")
	doc.run()

	runChecklist(doc)

	doc.hosts.run("n3", "ip address add 10.0.0.33/24 dev eth0 # n3 also plays the host that its node moves to")
	doc.runExcerpt(readPages(t, "docs/operating/security.md", "docs/operating/monitoring.md", "docs/operating/maintenance.md"))

	doc.text = readPages(t, "docs/operating/backups.md")
	doc.runExcerpt(doc.excerpt("# Backups", "## Undoing a mistaken delete"))
	doc.runCommand("n1", kvOnHost+"delete --prefix col", []string{"deleted 1 key"})
	doc.runExcerpt(doc.excerptFrom("## Undoing a mistaken delete"))

	doc.runExcerpt(readPages(t, "docs/operating/recovery.md")) // the TestGuide tests follow fences.md

	doc.hosts.run("n1", "nft list table inet users_own # must survive the guide's firewall step")
	checkFirewall(t, doc.hosts)
	checkUnitsLoadFirewall(doc.hosts)
	checkAllowedHosts(doc.hosts)
}

// checkAllowedHosts verifies that every HTTP port accepts its host's name, but not a web page's.
func checkAllowedHosts(h *hosts) {
	for _, url := range []string{"lb:8080/kv/colour", "lb:8088/status", "n1:8081/kv/colour", "n1:10001/status"} {
		h.run("desk", "curl --fail "+url)
		h.run("desk", "curl -H 'Host: evil.example' "+url+" | grep host_not_allowed")
	}
}

// checkFirewall verifies that an outside address cannot connect to any node or balancer port. It
// asks the hosts which ports are open, so it also catches ports that the guide forgot to cover.
func checkFirewall(t *testing.T, h *hosts) {
	for host, address := range map[string]string{"n1": "10.0.0.1", "lb": "10.0.0.9"} {
		sockets, err := h.get(host).Command("ss --listening --tcp --numeric --no-header").Output()
		if err != nil {
			t.Fatalf("list sockets on %s: %v", host, err)
		}
		listening := regexp.MustCompile(`:(\d+) `).FindAllStringSubmatch(string(sockets), -1)
		if len(listening) < 2 {
			t.Fatalf("%s listens on %q, want at least two ports", host, sockets)
		}

		for _, port := range listening {
			checkOnlyLocalAccess(h, address+":"+port[1])
		}
	}
}

// checkOnlyLocalAccess verifies that the local network can connect to target, but an outside address
// cannot.
func checkOnlyLocalAccess(h *hosts, target string) {
	h.t.Helper()
	curl := "curl --silent --max-time 30 " + target
	const cannotConnect = "7" // curl exit status
	h.run("desk", curl+"; test $? != "+cannotConnect+" # must be reachable from the local network")
	h.run("outside", curl+"; test $? = "+cannotConnect+" # must be blocked from outside")
}

// sectionAddrs maps each section of the API reference to the address that serves its paths.
var sectionAddrs = map[string]string{
	"Keys":                  "localhost:8081",
	"Health port":           "localhost:10001",
	"Balancer's admin port": "localhost:8088",
	"A node's admin socket": "--unix-socket cluster/n1/admin.sock http://n1",
}

var (
	sectionRE   = regexp.MustCompile(`(?m)^## (.*)$`)
	routeRE     = regexp.MustCompile("(?m)^\\| `(/[^`]*)` \\| ([A-Z, ]+) \\|")
	pathParamRE = regexp.MustCompile(`\{\w+\}`)
)

// The examples in the API reference must produce the responses shown, and each path must allow
// exactly the methods listed.
func TestAPIBehavesAsDocumented(t *testing.T) {
	t.Parallel()
	for _, page := range []string{"api.md", "admin-api.md"} {
		t.Run(page, func(t *testing.T) {
			t.Parallel()
			checkAPI(t, openDocument(t, "docs/reference/"+page))
		})
	}
}

func checkAPI(t *testing.T, doc *document) {
	for _, curl := range regexp.MustCompile(`(?m)^\$ curl .*\n.*$`).FindAllString(doc.text, -1) {
		if !strings.Contains(curl, "\nHTTP/1.1 ") && !strings.Contains(curl, " -o ") {
			t.Errorf("example has no documented response: %s", curl)
		}
	}

	doc.run()

	headings := sectionRE.FindAllStringSubmatchIndex(doc.text, -1)
	for i, heading := range headings {
		end := len(doc.text)
		if i+1 < len(headings) {
			end = headings[i+1][0]
		}

		name := doc.text[heading[2]:heading[3]]
		routes := routeRE.FindAllStringSubmatch(doc.text[heading[1]:end], -1)
		if (len(routes) > 0) != (sectionAddrs[name] != "") {
			t.Errorf("section %q documents %d paths and its sectionAddrs entry is %q; want both paths and an entry, or neither",
				name, len(routes), sectionAddrs[name])
		}

		for _, r := range routes {
			url := sectionAddrs[name] + pathParamRE.ReplaceAllString(r[1], "x")
			out, err := doc.shell("", "curl -s -o /dev/null -w '%header{allow}' -X PATCH "+url).Output()
			if err != nil {
				t.Errorf("PATCH %s: %v", url, err)
				continue
			}
			allowed, listed := strings.Split(string(out), ", "), strings.Split(r[2], ", ")
			slices.Sort(allowed)
			slices.Sort(listed)
			if diff := cmp.Diff(listed, allowed); diff != "" {
				t.Errorf("methods for %s (-documented +allowed):\n%s", r[1], diff)
			}
		}
	}
}
