package e2e

import (
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// The test replaces etcdctl with output recorded from etcd 3.4, so etcd need not be installed.
func TestKeysCanBeImportedFromEtcd(t *testing.T) {
	t.Parallel()
	if _, err := harness.LookPath("jq"); err != nil {
		harness.Skip(t, err)
	}
	export, err := os.ReadFile("testdata/etcdctl-get.json")
	if err != nil {
		t.Fatal(err)
	}

	doc := openDocument(t, "docs/guides/etcd.md")
	doc.vars = []string{"EXPORT=" + string(export)}
	doc.text = strings.Replace(doc.text, "etcdctl get '' --prefix -w json", `echo "$EXPORT"`, 1)
	doc.run()

	db, err := client.New(client.Config{URLs: []string{doc.remapPorts("localhost:8080")}})
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for item, err := range db.List(t.Context(), "") {
		if err != nil {
			t.Fatal(err)
		}
		got[item.Key] = item.Value
	}

	want := map[string]string{"/a": "hello", "binary\xff": "\x00\xfe\n", "empty": ""} // but not "leased"
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("imported keys (-want +got):\n%s", diff)
	}
}
