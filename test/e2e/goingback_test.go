package e2e

import (
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// These tests follow "Going back after moving data aside" in docs/operating/fences.md on simulated hosts.

const goingBackHeading = "## Going back after moving data aside"

// Once n3's disk is gone, the only old copy of a write is in the data that recover kept on n2.
func TestGuideGoesBackToDataThatRecoverKept(t *testing.T) {
	t.Parallel()
	doc := installForRecovery(t)
	h := doc.hosts
	cluster := readCurrentHeader(h, "n1").Cluster
	h.systemctl("n1", []string{"stop", "dengine-node"})
	h.run("n2", kvOnHost+"put balance 40")
	h.systemctl("n3", []string{"stop", "dengine-node"})

	// Each recovery leaves its own before- directory, and the second one is not the old cluster's.
	recoverFromN2(doc)
	h.run("n2", kvOnHost+"put balance 70")
	recoverFromN2(doc)
	h.run("n3", "rm -r /var/lib/dengine.old-*")

	// An interrupted export has left a copy of the wrong directory.
	h.run("n2", `cp -a "$(ls -dt /var/lib/dengine/before-* | head -1)" old-copy`)

	restoreExport(doc, chooseExport(doc, exportAllOldData(doc), cluster))

	doc.runCommand("lb", "curl 10.0.0.9:8080/kv/balance", []string{`{"value":"40"}`})
}

// A leader that was cut off has the longest log, but none of the writes that its successor acknowledged.
func TestGuideGoesBackToExportWithHighestTerm(t *testing.T) {
	t.Parallel()
	doc := installForRecovery(t)
	cluster := readCurrentHeader(doc.hosts, "n1").Cluster
	divergeFromN2(doc.hosts)
	recoverFromN2(doc)
	exports := exportAllOldData(doc)

	// Choose wrongly at first, since the guide promises that you can try again.
	restoreExport(doc, slices.MaxFunc(exports, func(a, b exportHeader) int { return cmp.Compare(a.Index, b.Index) }))
	doc.runCommand("lb", "curl 10.0.0.9:8080/kv/balance", []string{`{"value":"100"}`})

	restoreExport(doc, chooseExport(doc, exports, cluster))
	doc.runCommand("lb", "curl 10.0.0.9:8080/kv/balance", []string{`{"value":"40"}`})
}

// An exportHeader is the part of a JSON backup's first line that the guide uses to choose an export.
type exportHeader struct {
	Cluster     string
	Index, Term uint64

	file string // the export's name on n1
}

// readCurrentHeader exports a running node's data and returns the header.
func readCurrentHeader(h *hosts, host string) exportHeader {
	h.t.Helper()
	line, _, _ := strings.Cut(h.output(host, "dengine-node backup --stale --format json"), "\n")
	return parseExportHeader(h.t, line)
}

func parseExportHeader(t *testing.T, text string) (header exportHeader) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &header); err != nil {
		t.Fatalf("parse the header %q: %v", text, err)
	}
	return header
}

// divergeFromN2 leaves n2 with the longest log, but without a write that n1 and n3 have acknowledged.
// It then stops those two.
func divergeFromN2(h *hosts) {
	addCutTable(h)

	// A leader that is cut off logs only a few more entries, and may step down first, so this can take several tries.
	harness.Until(h.t, "n2 to have the longest log", func() bool {
		h.run("n1", "ip route flush type blackhole")
		h.run("n2", "nft flush table inet cut")
		h.run("n2", kvOnHost+"put balance 100")
		h.transfer("n2")
		h.run("n2", cutOffN2+`
			curl --parallel --parallel-immediate --max-time 1 -X PUT -d 1 'localhost:8081/kv/unknown/[1-50]' || true`)

		h.run("n1", kvOnHost+"put balance 40")
		h.run("n1", "ip route add blackhole 10.0.0.3 # so that no further election adds entries")
		return readCurrentHeader(h, "n2").Index > max(readCurrentHeader(h, "n1").Index, readCurrentHeader(h, "n3").Index)
	})

	h.systemctl("n1", []string{"stop", "dengine-node"})
	h.systemctl("n3", []string{"stop", "dengine-node"})
	h.run("n1", "ip route flush type blackhole")
	reconnectN2(h)
}

// exportAllOldData follows step 2, and returns what the command in step 3 prints.
func exportAllOldData(doc *document) (exports []exportHeader) {
	t, h := doc.t, doc.hosts
	patterns := "/var/lib/dengine.old-*"
	if strings.Contains(doc.excerpt(goingBackHeading, "\n3. "), "`before-*`") {
		patterns += " /var/lib/dengine/before-*"
	}
	for _, host := range []string{"n1", "n2", "n3"} {
		for i, dir := range strings.Fields(h.output(host, "ls -dtr "+patterns+" || true")) {
			file := "old-" + host + ".json"
			if i > 0 {
				file = fmt.Sprintf("old-%s-%d.json", host, i)
			}
			exportOldData(doc, host, dir, file)
		}
	}

	doc.runExcerpt(doc.excerpt(goingBackHeading, "\n## "))
	out := h.output("n1", doc.excerpt("grep -Hm1", "\n"))
	if strings.Contains(out, `"key"`) {
		t.Fatalf("the list of exports contains the cluster's secret key:\n%s", out)
	}

	for line := range strings.Lines(out) {
		file, fields, _ := strings.Cut(line, ":")
		header := parseExportHeader(t, fields+"}")
		header.file = file
		exports = append(exports, header)
	}
	return exports
}

// chooseExport returns the given cluster's newest export, comparing fields in the order that step 3 names them.
func chooseExport(doc *document, exports []exportHeader, cluster string) exportHeader {
	rules := regexp.MustCompile(`highest (term|index)`).FindAllString(doc.excerpt(goingBackHeading, "\n## "), -1)
	rank := func(e exportHeader) (values []uint64) {
		fields := map[string]uint64{"highest term": e.Term, "highest index": e.Index}
		for _, rule := range rules {
			values = append(values, fields[rule])
		}
		return values
	}

	candidates := slices.DeleteFunc(slices.Clone(exports), func(e exportHeader) bool { return e.Cluster != cluster })
	if len(candidates) == 0 {
		doc.t.Fatalf("none of the exports %+v is from cluster %s", exports, cluster)
	}
	return slices.MaxFunc(candidates, func(a, b exportHeader) int { return slices.Compare(rank(a), rank(b)) })
}

// restoreExport follows step 4. ETags must keep rising, and the data that n1 moved aside must not change.
func restoreExport(doc *document, export exportHeader) {
	h := doc.hosts
	h.run("n1", "find /var/lib/dengine.old-* -type f -exec sha256sum {} + >checksums")
	before := issueETag(h)

	doc.runExcerpt(strings.ReplaceAll(doc.excerpt("## Restoring\n", "\n### "), "dengine.backup", export.file))

	h.run("n1", "sha256sum --check checksums")
	if after := issueETag(h); after <= before {
		doc.t.Errorf("ETag after restoring %s = %d, want more than %d", export.file, after, before)
	}
}

// issueETag writes a key and returns its new ETag.
func issueETag(h *hosts) uint64 {
	h.t.Helper()
	h.run("n1", kvOnHost+"put token 1")
	etag, err := strconv.ParseUint(strings.Trim(h.output("n1", kvOnHost+"get --etag token"), "\"\n"), 10, 64)
	if err != nil {
		h.t.Fatal(err)
	}
	return etag
}
