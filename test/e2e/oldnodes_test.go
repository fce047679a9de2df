package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// These tests follow "Old nodes that return" in docs/operating/fences.md on simulated hosts.

const kvOnHost = "dengine-node kv --at /var/lib/dengine "

// The recovered node has writes that the others never saw, although their export has the higher term.
// Copying that export's side of each difference would delete a paid order and revive a revoked login.
func TestGuideFindsLostWritesAfterRecovery(t *testing.T) {
	t.Parallel()
	doc := installForRecovery(t)
	writeOnlyToN2(doc)
	makeLostWrites(doc)
	reconnectN2(doc.hosts)

	recoverFromN2(doc)
	copyBetweenHosts(doc.hosts, "start.json", "n2", "n1")

	findLostWrites(doc, []string{
		"< balance 100", "> balance 40", "< job 100", "> login 100", "< order/7 paid", "> order/8 paid",
		"> stock 100", "< stock 99", "> /w== binary",
	})
}

func TestGuideFindsLostWritesAfterRestore(t *testing.T) {
	t.Parallel()
	doc := installForRecovery(t)
	doc.hosts.run("n1", "dengine-node backup --out dengine.backup")
	makeLostWrites(doc)

	doc.runExcerpt(doc.excerpt("## Restoring\n", "\n### "))

	// To convert the backup, export it before the trial node is stopped.
	export := strings.Replace(doc.excerpt("dengine-node backup --at trial", "`"), "FILE", "start.json", 1)
	trial := doc.excerpt("## Testing a backup", "\n## ")
	doc.runExcerpt(strings.Replace(trial, "n1$ kill", "n1$ "+export+"\nn1$ kill", 1))

	findLostWrites(doc, []string{"< balance 100", "> balance 40", "< job 100", "> order/8 paid", "> /w== binary"})
}

// Empty output means that nothing was lost, so comparing a binary backup must print something.
func TestGuideComparisonReportsBinaryFiles(t *testing.T) {
	t.Parallel()
	doc := openDocument(t, "docs/operating/fences.md")
	doc.runConsoleBlock(`
$ dengine-up --nodes 1 --lb none --data-dir cluster
ready after
$ dengine-node backup --at cluster/n1 --out binary
$ dengine-node backup --at cluster/n1 --format json --out json`)
	compare := doc.excerpt("diff start.json", "\n")

	doc.runCommand("", "cp binary start.json && cp json old-n1.json && "+compare, []string{"Binary files"})
	doc.runCommand("", "cp json start.json && cp binary old-n1.json && "+compare, []string{"Binary files"})
}

// After a restore, every node has already rejoined, but an operator may still run the last step of
// "Finding lost writes". On a data disk, mv copies and deletes the files that a running node has open.
func TestGuideStopsNodesBeforeMovingDataAside(t *testing.T) {
	t.Parallel()
	doc := installForRecovery(t)
	h := doc.hosts
	h.run("n1", "dengine-node backup --out dengine.backup")
	for _, host := range []string{"n1", "n2", "n3"} {
		h.systemctl(host, []string{"stop", "dengine-node"})
		h.run(host, "mount --bind /var/lib/dengine /var/lib/dengine # simulate a data disk")
	}
	doc.runExcerpt(doc.excerpt("## Restoring\n", "\n### "))
	load := startGuideLoad(doc)

	rejoin := doc.excerpt("4. **If a node has not rejoined yet", "\n## ")
	for _, host := range []string{"n1", "n2", "n3"} {
		doc.runExcerpt(strings.ReplaceAll(rejoin, "n1$", host+"$"))
		doc.runCommand(host, kvOnHost+"get colour", []string{"blue"})

		// The node is ready just before it becomes a voter.
		harness.Until(t, host+" to become a voter", func() bool {
			return !strings.Contains(h.output(host, "dengine-node members"), "learner")
		})
	}

	moveAside := codeBlockRE.FindStringSubmatch(doc.excerpt("## Moving data aside", "\n## "))[2]
	for command := range strings.Lines(moveAside) {
		doc.runCommand("n1", strings.TrimSpace(command), nil)
	}
	h.systemctl("n1", []string{"start", "dengine-node"})
	doc.runCommand("n1", kvOnHost+"get colour", []string{"blue"})

	stopGuideLoad(doc, load)
}

func TestGuideLiftsFence(t *testing.T) {
	t.Parallel()
	doc := installForRecovery(t)
	doc.hosts.systemctl("n2", []string{"stop", "dengine-node"})
	makeLostWrites(doc)
	recoverByMistake(doc)
	startFenced(doc, "n1")
	startFenced(doc, "n3")

	doc.runExcerpt(doc.excerpt("## Lifting a fence", "\n## "))

	doc.runCommand("lb", "curl 10.0.0.9:8080/kv/balance", []string{`{"value":"40"}`})
}

// installForRecovery installs a cluster with a few keys, and returns the guides for repairing it.
func installForRecovery(t *testing.T) *document {
	t.Helper()
	doc := openDocument(t, "docs/operating/install.md", "docs/operating/backups.md",
		"docs/operating/recovery.md", "docs/operating/fences.md")
	doc.hosts = startHosts(t, doc.programs)
	doc.runExcerpt(doc.excerpt("## Starting the nodes", "## Running two balancers"))

	for _, key := range []string{"balance", "job", "login", "stock"} {
		doc.hosts.run("n1", kvOnHost+"put "+key+" 100")
	}
	for _, host := range []string{"n1", "n2", "n3"} {
		doc.hosts.run(host, kvOnHost+"get stock # so that it has applied every write")
	}
	return doc
}

// cutOffN2 is a command that disconnects n2 from the other nodes. It needs the table from addCutTable.
const cutOffN2 = "nft 'add rule inet cut input ip saddr { n1, n3 } drop; add rule inet cut output ip daddr { n1, n3 } drop'"

// addCutTable creates the nftables table "cut" on n2. Flushing it undoes cutOffN2.
func addCutTable(h *hosts) {
	h.run("n2", "nft add table inet cut")
	h.run("n2", "nft 'add chain inet cut input { type filter hook input priority filter; }'")
	h.run("n2", "nft 'add chain inet cut output { type filter hook output priority filter; }'")
}

// reconnectN2 undoes cutOffN2 once the other nodes are down. It restarts n2, whose connections would
// otherwise receive the entries that the other hosts' kernels are still retransmitting.
func reconnectN2(h *hosts) {
	h.systemctl("n2", []string{"stop", "dengine-node"})
	h.run("n2", "nft delete table inet cut")
	h.systemctl("n2", []string{"start", "--no-block", "dengine-node"})
	harness.Eventually(h.t, "n2 to start", func() error {
		return h.get("n2").Command("dengine-node backup --stale --format json | grep balance").Run()
	})
}

// writeOnlyToN2 cuts n2 off while it leads, and has it log a transaction that no other node receives.
func writeOnlyToN2(doc *document) {
	h := doc.hosts
	addCutTable(h)
	h.writeFile(h.get("n2"), "/root/write.sh", cutOffN2+`
		exec curl localhost:8081/kv/txn -H 'Content-Type: application/json' \
			-d '{"then":[{"put":"order/7","value":"paid"},{"put":"stock","value":"99"},{"delete":"login"}]}'`)
	logged := func() bool {
		return strings.Contains(h.output("n2", "dengine-node backup --stale --format json"), "order/7")
	}

	// If n2 steps down before the transaction arrives, it logs nothing, so try again.
	harness.Until(doc.t, "n2 to log the transaction", func() bool {
		h.run("n2", "nft flush table inet cut")
		h.transfer("n2")

		write := doc.startJob("n2", "sh write.sh")
		defer write.Kill()
		harness.Until(doc.t, "the transaction to be logged or refused", func() bool { return logged() || !write.Running() })
		return logged()
	})
}

// makeLostWrites has n1 and n3 acknowledge some writes, and then stops them.
func makeLostWrites(doc *document) {
	h := doc.hosts
	h.run("n1", kvOnHost+"put balance 40")
	h.run("n1", kvOnHost+"put order/8 paid")
	h.run("n1", kvOnHost+"delete job")
	h.run("n1", kvOnHost+`put "$(printf '\377')" binary`)
	h.run("n3", kvOnHost+"get order/8 # so that n3 has applied every write")

	h.systemctl("n3", []string{"stop", "dengine-node"})
	h.systemctl("n1", []string{"stop", "dengine-node"})
}

// findLostWrites brings back n1 with its old data, and follows the guide while a client keeps writing.
// The comparison must list the wanted differences, and the new cluster's keys must stay as they are.
func findLostWrites(doc *document, want []string) {
	t, h := doc.t, doc.hosts
	h.run("n2", kvOnHost+"put balance 70")
	before := h.output("n2", kvOnHost+"list --json")
	load := startGuideLoad(doc)

	h.systemctl("n1", []string{"stop", "dengine-node"})
	h.run("n1", "mkdir new-data && mv /var/lib/dengine/* new-data && mv /var/lib/dengine.old-*/* /var/lib/dengine")
	startFenced(doc, "n1")

	exportOldData(doc, "n3", "/var/lib/dengine.old-*", "old-n3.json")
	doc.runExcerpt(doc.excerpt("## Finding lost writes", "\n## "))

	compare := doc.excerpt("diff start.json", "\n")
	for _, export := range []string{"old-n1.json", "old-n3.json"} {
		out := h.output("n1", "export LC_ALL=C; "+strings.Replace(compare, "old-n1.json", export, 1))
		if diff := cmp.Diff(want, parseComparison(t, out)); diff != "" {
			t.Errorf("differences in %s (-want +got):\n%s", export, diff)
		}
	}

	stopGuideLoad(doc, load)
	if diff := cmp.Diff(before, h.output("n1", kvOnHost+"list --json")); diff != "" {
		t.Errorf("the new cluster's keys (-before +after):\n%s", diff)
	}
}

// startGuideLoad starts a client that keeps writing through the balancer.
func startGuideLoad(doc *document) *harness.Process {
	load := doc.startJob("lb", "dengine-up load --at 10.0.0.9:8080 --rate 100")
	harness.Until(doc.t, "the load to start", func() bool { return strings.Contains(load.Log(), " ms") })
	return load
}

// stopGuideLoad stops the client, which deletes its own keys, and checks that all of its writes succeeded.
func stopGuideLoad(doc *document, load *harness.Process) {
	doc.t.Helper()
	load.Stop()
	if err := doc.matchOutput(load.Log(), []string{"none failed", "all applied exactly once"}); err != nil {
		doc.t.Errorf("%v:\n%s", err, load.Log())
	}
}

// exportOldData follows the guide to export a directory on host, and copies the file to n1.
func exportOldData(doc *document, host, dir, file string) {
	adapt := strings.NewReplacer("/var/lib/dengine.old-XXXX", dir, "old-n3.json", file, "n3", host)
	doc.runExcerpt(adapt.Replace(doc.excerpt("## Reading data that was moved aside", "\n## ")))
	copyBetweenHosts(doc.hosts, file, host, "n1")
}

// parseComparison shortens each line of the guide's comparison to the form "< key value". It fails the
// test on any other line, such as a backup's header with the cluster's secret key.
func parseComparison(t *testing.T, out string) (differences []string) {
	t.Helper()
	for line := range strings.Lines(out) {
		var item struct {
			Key       string `json:"key"`
			KeyBase64 string `json:"key_base64"`
			Value     string `json:"value"`
			ETag      string `json:"etag"`
			Writes    int    `json:"writes"`
		}
		side, text, _ := strings.Cut(line, " ")
		decoder := json.NewDecoder(strings.NewReader(text))
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&item); err != nil {
			t.Fatalf("the comparison printed %q, which is not a key: %v", line, err)
		}
		differences = append(differences, fmt.Sprintf("%s %s%s %s", side, item.Key, item.KeyBase64, item.Value))
	}
	return differences
}

// recoverFromN2 follows "The majority is lost" to its end.
func recoverFromN2(doc *document) {
	// The guide expects a single key.
	doc.runExcerpt(strings.ReplaceAll(doc.excerpt("## The majority is lost", "\n## "), " 1 key", " … keys"))
}

// recoverByMistake starts a new cluster from n2, which must be stopped, and writes to it.
func recoverByMistake(doc *document) {
	doc.runConsoleBlock(`
n2$ dengine-node recover --config /etc/dengine/node.toml --yes
n2$ systemctl start dengine-node
lb$ systemctl restart dengine-lb
lb$ curl -X PUT 10.0.0.9:8080/kv/colour -d red
{}`)
}

// startFenced starts a node that has the old cluster's data, and waits until it has been fenced.
func startFenced(doc *document, host string) {
	doc.hosts.systemctl(host, []string{"start", "--no-block", "dengine-node"})
	harness.Until(doc.t, host+" to be fenced", func() bool {
		_, err := os.Stat(doc.hosts.get(host).Path("/var/lib/dengine/succeeded.json"))
		return err == nil
	})
}

// copyBetweenHosts copies a file from one host's home directory to another's.
func copyBetweenHosts(h *hosts, name, from, to string) {
	h.t.Helper()
	text, err := os.ReadFile(h.get(from).Path("/root/" + name))
	if err != nil {
		h.t.Fatal(err)
	}
	h.writeFile(h.get(to), "/root/"+name, string(text))
}
