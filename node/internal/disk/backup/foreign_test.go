package backup_test

import (
	"bytes"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

func TestAdvisedConversionOfForeignExportGivesItsValues(t *testing.T) {
	t.Parallel()
	if _, err := harness.LookPath("jq"); err != nil {
		harness.Skip(t, err)
	}

	const (
		consulItems = `{"key":"a","flags":0,"value":"Ymx1Zf8="}, {"key":"dir/","flags":0,"value":""}`
		etcdItems   = `{"key":"YQ==","mod_revision":2,"value":"Ymx1Zf8="}, {"key":"ZGlyLw==","mod_revision":3},
			{"key":"bG9jaw==","mod_revision":4,"value":"eA==","lease":7587}`
	)
	for name, export := range map[string]string{
		"consul kv export":       "[\n\t" + consulItems + "\n]",
		"with a byte order mark": "\ufeff[" + consulItems + "]",
		"with a long first item": "[{" + strings.Repeat(" ", 1<<20) + consulItems[1:] + "]",
		"Consul's items":         strings.ReplaceAll(consulItems, "}, ", "}\n"),
		"Consul's API": `[{"Key":"a","Flags":0,"Value":"Ymx1Zf8="}, {"Key":"dir/","Flags":0,"Value":null},
			{"Key":"lock","Flags":0,"Value":"eA==","Session":"adf4"}]`,
		"etcdctl get":  `{"header":{"revision":4},"kvs":[` + etcdItems + `],"count":3}`,
		"etcd's array": "[" + etcdItems + "]",
		"etcd's items": strings.ReplaceAll(etcdItems, "},", "}\n"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, _, err := backup.ReadState(strings.NewReader(export))
			_, command, ok := strings.Cut(fmt.Sprint(err), " with: ")
			if !ok {
				t.Fatalf("error = %v, want it to give a command", err)
			}

			convert := exec.CommandContext(t.Context(), "sh", "-c", command)
			convert.Stdin, convert.Stderr = strings.NewReader(export), t.Output()
			converted, err := convert.Output()
			if err != nil {
				t.Fatalf("%s: %v", command, err)
			}
			m, _, err := backup.ReadState(bytes.NewReader(converted))
			if err != nil {
				t.Fatalf("after %s: %v", command, err)
			}

			got := map[string]string{}
			for key, item := range m.Items().All("", "") {
				got[key] = string(item.Value)
			}
			if diff := cmp.Diff(map[string]string{"a": "blue\xff", "dir/": ""}, got); diff != "" {
				t.Errorf("keys after %s (-want +got):\n%s", command, diff)
			}
		})
	}
}
