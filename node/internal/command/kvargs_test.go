package command_test

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/node/nodetest"
)

func TestTextIsNotMistakenForOption(t *testing.T) {
	c := nodetest.Start(t, nil)
	start(t, c.URL, "kv", "put", "n", "7").wantExit(0, "")

	// In each line, a script's variable has expanded to a word that looks like an option.
	for _, tt := range []struct{ args, stdin string }{
		{"kv put n -h", ""},
		{"kv put n --help", ""},
		{"kv put n --ttl=1h", ""},
		{"kv put n --ttl=1h", "the rest of a loop's input"},
		{"kv put n --", ""},
		{"kv put n --generate-bash-completion", ""},
		{"kv put n --timeout=5s --ttl 1h", ""},
		{"kv put new --if-absent", ""},
		{"kv put --ttl=1h value", ""},
		{"kv put --if-absent value", ""},
		{"kv put --help value", ""},
		{"kv put -h", "value"},
		{"kv add n --ttl=1h", ""},
		{"kv add n --", ""},
		{"kv add --ttl=1h 5", ""},
		{"kv get -h", ""},
		{"kv delete -h", ""},
		{"kv delete --prefix=n", ""},
		{"kv delete --prefix --timeout=5s", ""},
		{"kv list --prefix=", ""},
		{"kv list --timeout=5s", ""},
		{"kv list --", ""},
		{"kv list --reverse", ""},
		{"kv list --keys-only", ""},
		{"kv list --start=a", ""},
		{"lock -h -- echo ran", ""},
		{"lock --help -- echo ran", ""},
		{"token -h read:", ""},
		{"token shop --help", ""},
		{"remove --at data -h", ""},
	} {
		startWithInput(t, c.URL, tt.stdin, strings.Fields(tt.args)...).wantExit(1, "")
	}
	start(t, c.URL, "kv", "list").wantExit(0, "n\t7\n")
}

func TestUnambiguousOptionsAreAccepted(t *testing.T) {
	c := nodetest.Start(t, nil)
	for _, tt := range []struct{ args, stdin, output string }{
		{"kv list --json", "", ""},
		{"kv list --count", "", "0\n"},
		{"kv --reverse list", "", ""},
		{"kv put -- a -h", "", ""},
		{"kv put b -- --ttl=1h", "", ""},
		{"kv -- put c --", "", ""},
		{"kv put -- d --generate-bash-completion", "", ""},
		{"kv put e 1 --ttl=1h --if-absent", "", ""},
		{"kv put f --ttl 1h", "2", ""},
		{"kv put --if-absent --ttl=1h g", "3", ""},
		{"kv --if-absent put h", "", ""},
		{"kv put --if-absent -- i", "", ""},
		{"kv add --ttl=1h j", "", "1\n"},
		{"kv add j --ttl=1h 2", "", "3\n"},
		{"kv import --overwrite", `{"key":"k","value":"4"}`, "wrote 1 key; skipped 0 existing and 0 expired\n"},
		{"kv get --timeout=1m k", "", "4"},
		{"kv list --url " + c.URL, "", "a\t-h\nb\t--ttl=1h\nc\t--\nd\t--generate-bash-completion\ne\t1\nf\t2\ng\t3\nh\t\ni\t\nj\t3\nk\t4\n"},
		{"kv --prefix=a delete", "", "deleted 1 key\n"},
		{"lock -- -h -- echo -h --generate-bash-completion", "", "-h --generate-bash-completion\n"},
	} {
		startWithInput(t, c.URL, tt.stdin, strings.Fields(tt.args)...).wantExit(0, tt.output)
	}

	for _, args := range []string{"kv -h", "kv put --help", "kv --help put", "help kv put", "token -h", "backup --at data -h"} {
		help := start(t, c.URL, strings.Fields(args)...)
		if got, want := help.line(), "NAME:"; got != want {
			t.Errorf("%s: first line = %q, want %q", args, got, want)
		}
		if err := help.cmd.Wait(); err != nil {
			t.Errorf("%s: %v", args, err)
		}
	}
}
