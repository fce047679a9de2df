package command_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/sortedmap"
	"github.com/google/go-cmp/cmp"
)

func connect(t *testing.T, url string) *client.Client {
	t.Helper()
	db, err := client.New(client.Config{URLs: []string{url}, Timeout: harness.WaitTimeout})
	if err != nil {
		t.Fatal(err)
	}
	return db
}

func TestListMatchesSortedMap(t *testing.T) {
	c := nodetest.Start(t, nil)
	for r, want := range sortedmap.New(t, connect(t, c.URL), "k").Ranges(24) {
		args := []string{"kv", "list", r.Prefix}
		if r.Start != "" {
			args = append(args, "--start", r.Start)
		}
		if r.End != "" {
			args = append(args, "--end", r.End)
		}
		start(t, c.URL, append(args, "--count")...).wantExit(0, fmt.Sprintln(len(want)))

		if r.Reverse {
			args = append(args, "--reverse")
		}
		if r.KeysOnly {
			args = append(args, "--keys-only")
		}
		list := start(t, c.URL, args...)
		output, _ := io.ReadAll(list.stdout)
		list.wantExit(0, "")
		if diff := cmp.Diff(want, parseList(string(output))); diff != "" {
			t.Fatalf("%q (-want +got):\n%s", args, diff)
		}
	}
}

func parseList(output string) (items []client.Item) {
	unquote := func(field string) string {
		if text, err := strconv.Unquote(field); err == nil {
			return text
		}
		return field
	}

	for line := range strings.Lines(output) {
		key, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		items = append(items, client.Item{Key: unquote(key), Value: unquote(value)})
	}
	return items
}

func TestListOptions(t *testing.T) {
	c := nodetest.Start(t, nil)
	etag, err := connect(t, c.URL).Put(t.Context(), "a", "1", 0)
	if err != nil {
		t.Fatal(err)
	}

	start(t, c.URL, "kv", "list", "--keys-only", "--prefix", "a").wantExit(0, "a\n")

	// Importing a list without values must not erase them.
	line := fmt.Sprintf(`{"key":"a","etag":"\"%d\""}`+"\n", etag)
	start(t, c.URL, "kv", "list", "--keys-only", "--json", "a").wantExit(0, line)
	startWithInput(t, c.URL, line, "kv", "import", "--overwrite").wantExit(1, "")

	for _, args := range [][]string{
		{"list", "a", "--end", ""},
		{"list", "a", "--start", "b"},
		{"list", "--start", "b", "--end", "a"},
		{"list", "--start", "a", "--start", "b"},
		{"list", "a", "--count", "--reverse"},
		{"list", "a", "--count", "--keys-only"},
		{"list", "a", "--count", "--json"},
		{"delete", "--prefix", "a", "--end", "a"},
	} {
		start(t, c.URL, append([]string{"kv"}, args...)...).wantExit(1, "")
	}
	start(t, c.URL, "kv", "get", "a").wantExit(0, "1")
}

func TestImportRefusesListThatWasCutShort(t *testing.T) {
	for _, killed := range []bool{false, true} {
		t.Run(fmt.Sprint("killed=", killed), func(t *testing.T) {
			secondPage := make(chan struct{}, 1)
			source := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				switch {
				case !r.URL.Query().Has("cursor"):
					fmt.Fprint(w, `{"items":[{"key":"a","value":"1","etag":"1"},{"key":"b","value":"2","etag":"2"}],"cursor":"b"}`)
				case killed:
					secondPage <- struct{}{}
					<-r.Context().Done()
				default:
					w.WriteHeader(http.StatusForbidden)
				}
			}))
			defer source.Close()

			list := start(t, source.URL, "kv", "list", "--json")
			if killed {
				<-secondPage
				_ = list.cmd.Process.Kill()
			}
			export, _ := io.ReadAll(list.stdout)
			if !strings.Contains(string(export), `"key":"b"`) {
				t.Fatalf("output = %q, want the first page", export)
			}

			target, requests := startFake(t, http.StatusTeapot, "", "")
			importer := start(t, target, "kv", "import")
			_, _ = importer.stdin.Write(export)
			importer.stdin.Close()
			importer.wantExit(1, "")
			if n := requests.Load(); n != 0 {
				t.Errorf("import sent %d requests for %q, want none", n, export)
			}
		})
	}
}
