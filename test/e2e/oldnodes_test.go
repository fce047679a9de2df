package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// These tests follow "Old nodes that return" in docs/operating/recovery.md on simulated hosts.

const kvOnHost = "dengine-node kv --at /var/lib/dengine "

func TestGuideReappliesLostWritesAfterRecovery(t *testing.T) {
	t.Parallel()
	doc := startWithLostWrites(t)

	// The guide expects a single key.
	doc.runExcerpt(strings.ReplaceAll(doc.excerpt("## The majority is lost", "\n## "), " 1 key", " … keys"))

	checkLostWritesAreReapplied(doc)
}

func TestGuideReappliesLostWritesAfterRestore(t *testing.T) {
	t.Parallel()
	doc := startWithLostWrites(t)

	doc.runExcerpt(doc.excerpt("## Restoring\n", "\n### "))
	doc.runExcerpt(doc.excerpt("## Testing a backup", "```console"))
	doc.runExcerpt(doc.text[strings.Index(doc.text, "### Converting a backup to JSON"):])
	copyBetweenHosts(doc.hosts, "start.json", "n1", "n2")

	checkLostWritesAreReapplied(doc)
}

// An export that is older than the starting point, or incomplete, differs from it too. The ETags
// would match, so only the script can keep those differences out of the new cluster.
func TestGuideComparesOnlyMatchingExports(t *testing.T) {
	t.Parallel()
	doc := openRecoveryGuide(t)
	script := doc.excerpt("# /root/reapply.jq", "```")
	if err := os.WriteFile(filepath.Join(doc.dir, "reapply.jq"), []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}
	compare := doc.excerpt("(umask 077 && jq ", "\n") + "; cat reapply.sh"
	doc.runCommand("", `echo '{"cluster":"a","index":10,"term":3,"keys":1} {"key":"k","value":"1","etag":"9"}' >start.json`, nil)

	for header, want := range map[string]string{
		`"cluster":"a","index":11,"term":3,"keys":1`: "--if-match 9",
		`"cluster":"a","index":9,"term":3,"keys":1`:  "the export is older",
		`"cluster":"a","index":11,"term":2,"keys":1`: "the export is older",
		`"cluster":"a","index":11,"term":3,"keys":2`: "incomplete",
		`"cluster":"b","index":11,"term":3,"keys":1`: "different clusters",

		// These clusters were themselves recovered from the first.
		`"cluster":"b","index":99,"term":9,"keys":1,"lineage":[{"cluster":"a","index":10,"term":3}]`: "--if-match 9",
		`"cluster":"b","index":99,"term":9,"keys":1,"lineage":[{"cluster":"a","index":9,"term":3}]`:  "the export is older",
	} {
		doc.runCommand("", `echo '{`+header+`} {"key":"k","value":"2","etag":"12"}' >old-n1.json`, nil)
		doc.runCommand("", compare, []string{want})
	}
}

func TestGuideLiftsFence(t *testing.T) {
	t.Parallel()
	doc := startWithLostWrites(t)
	doc.runConsoleBlock(`
n2$ systemctl stop dengine-node
n2$ dengine-node recover --config /etc/dengine/node.toml --yes
n2$ systemctl start dengine-node
lb$ systemctl restart dengine-lb
lb$ curl -X PUT 10.0.0.9:8080/kv/colour -d red`)
	startFenced(doc, "n1")
	startFenced(doc, "n3")

	doc.runExcerpt(doc.excerpt("### Lifting a fence", "\n## "))

	doc.runCommand("lb", "curl 10.0.0.9:8080/kv/updated", []string{`{"value":"lost"}`})
}

// openRecoveryGuide returns the guides for installing and recovering a cluster.
func openRecoveryGuide(t *testing.T) *document {
	t.Helper()
	if _, err := harness.LookPath("jq"); err != nil {
		harness.Skip(t, err)
	}
	return openDocument(t, "docs/operating/install.md", "docs/operating/recovery.md")
}

// startWithLostWrites installs a cluster and makes writes that reach neither n2 nor n1's
// dengine.backup. It then stops n1 and n3, and leaves n2 running without a majority.
func startWithLostWrites(t *testing.T) *document {
	t.Helper()
	doc := openRecoveryGuide(t)
	h := startHosts(t, doc.programs)
	doc.hosts = h
	doc.runExcerpt(doc.excerpt("## Starting the nodes", "## Running two balancers"))
	for _, key := range []string{"updated", "deleted", "balance", "deleted-since", "job", "banned"} {
		h.run("n2", kvOnHost+"put "+key+" original")
	}
	h.run("n2", kvOnHost+"put --ttl 1h login original")
	h.run("n2", kvOnHost+"get login # so that n2 has applied every write")
	h.run("n1", "dengine-node backup --out dengine.backup")
	h.systemctl("n2", []string{"stop", "dengine-node"})

	for _, key := range []string{"updated", "created", "balance", "both-created", "deleted-since"} {
		h.run("n1", kvOnHost+"put "+key+" lost")
	}
	h.run("n1", kvOnHost+"delete deleted")
	h.run("n1", kvOnHost+"delete banned")
	h.run("n1", kvOnHost+"delete login")
	h.run("n1", kvOnHost+"put --ttl 1h lock lost")
	for key, value := range awkwardValues {
		h.run("n1", value+" | "+kvOnHost+"put -- "+key)
	}
	h.run("n1", kvOnHost+`put "$(printf 'two\ntouch pwned')" lost`)
	h.run("n3", kvOnHost+"get lock # so that n3 has applied every write")

	h.systemctl("n3", []string{"stop", "dengine-node"})
	h.systemctl("n1", []string{"stop", "dengine-node"})
	h.systemctl("n2", []string{"start", "--no-block", "dengine-node"})
	doc.runCommand("n2", "dengine-node backup --stale --at /var/lib/dengine --out /root/started.backup", nil)
	return doc
}

// awkwardValues maps keys to the commands that print their values. Both are shell text.
var awkwardValues = map[string]string{
	"binary":                  `printf '\377\000'`,
	"empty":                   `printf ''`,
	"lines":                   `printf 'a\000b\n\n'`,
	`"-it's \$(touch pwned)"`: `printf %s "-'\$(touch pwned) \\n é"`,
}

// checkLostWritesAreReapplied changes some keys in the new cluster, brings back n1 with its old
// data, and follows the guide while a client keeps writing.
func checkLostWritesAreReapplied(doc *document) {
	h := doc.hosts
	for _, key := range []string{"balance", "both-created", "banned"} {
		h.run("n2", kvOnHost+"put "+key+" newer")
	}
	h.run("n2", kvOnHost+"delete deleted-since")
	h.run("n2", kvOnHost+"delete job")
	load := doc.startJob("lb", "dengine-up load --at 10.0.0.9:8080 --rate 100")
	harness.Until(doc.t, "the load to start", func() bool { return strings.Contains(load.Log(), " ms") })

	h.systemctl("n1", []string{"stop", "dengine-node"})
	h.run("n1", "mkdir new-data && mv /var/lib/dengine/* new-data && mv /var/lib/dengine.old-*/* /var/lib/dengine")
	startFenced(doc, "n1")

	doc.runExcerpt(strings.ReplaceAll(doc.excerpt("### Reading data that was moved aside", "\n### "), "XXXX", "*"))
	h.run("n3", "grep both-created old-n3.json")
	doc.runExcerpt(doc.excerpt("1. **Export from every old node", "2. **"))
	copyBetweenHosts(h, "old-n1.json", "n1", "n2")
	doc.runExcerpt(doc.excerpt("2. **Choose the newest export", "\n### "))

	for key, want := range map[string]string{
		"updated": "lost", "created": "lost", "balance": "newer", "both-created": "newer", "banned": "newer", "login": "original",
	} {
		doc.runCommand("n1", kvOnHost+"get "+key, []string{want})
	}
	for _, key := range []string{"deleted", "deleted-since", "job", "lock"} {
		h.run("n1", kvOnHost+"get "+key+"; test $? = 2 # must not exist")
	}
	for key, value := range awkwardValues {
		h.run("n1", value+" >want && "+kvOnHost+"get -- "+key+" | cmp - want")
	}
	h.run("n2", "test ! -e pwned")
	doc.runCommand("n2", "grep '^#' reapply.sh", []string{"--if-absent --ttl … 'lock'", "delete … 'login'", "kv txn: …two"})

	load.Stop()
	if err := doc.matchOutput(load.Log(), []string{"none failed", "all applied exactly once"}); err != nil {
		doc.t.Errorf("%v:\n%s", err, load.Log())
	}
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
