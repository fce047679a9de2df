package command_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

func importSummary(written, existing, expired int) string {
	keys := "keys"
	if written == 1 {
		keys = "key"
	}
	return fmt.Sprintf("wrote %d %s; skipped %d existing and %d expired\n", written, keys, existing, expired)
}

// jsonKeys returns import's input for count keys under prefix.
func jsonKeys(prefix string, count int) string {
	var lines strings.Builder
	for i := range count {
		fmt.Fprintf(&lines, `{"key":"%s%05d","value":"v"}`+"\n", prefix, i)
	}
	return lines.String()
}

// makeBackups returns a binary and a JSON backup of the state that results from puts. The cluster
// has been running for a day, so that deadlines differ from TTLs.
func makeBackups(t *testing.T, puts ...kv.Command) (binary, text string) {
	m := new(kv.Machine)
	m.Apply(1, 1, &kv.Entry{Term: 1, Elapsed: uint64(24 * time.Hour), Commands: puts}, nil)

	var b, j bytes.Buffer
	if err := backup.Write(t.Context(), &b, []datadir.Predecessor{{Cluster: "c"}}, m.View()); err != nil {
		t.Fatal(err)
	}
	binary = b.String()
	r, err := backup.Open(&b)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.WriteJSON(&j); err != nil {
		t.Fatal(err)
	}
	return binary, j.String()
}

func putCommand(key, value string, ttl time.Duration) kv.Command {
	return kv.Command{Op: kv.OpPut, Key: []byte(key), Value: []byte(value), TTL: uint64(ttl)}
}

// wantItems checks the keys under prefix, ignoring their ETags.
func wantItems(t *testing.T, c *nodetest.Cluster, prefix string, want ...client.Item) {
	t.Helper()
	db, err := client.New(client.Config{URLs: []string{c.URL}})
	if err != nil {
		t.Fatal(err)
	}
	var got []client.Item
	for item, err := range db.List(t.Context(), prefix) {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, item)
	}

	diff := cmp.Diff(want, got, cmpopts.IgnoreFields(client.Item{}, "ETag"), cmpopts.EquateApproxTime(harness.WaitTimeout))
	if diff != "" {
		t.Errorf("keys under %s (-want +got):\n%s", prefix, diff)
	}
}

// startRejectingProxy starts a reverse proxy that responds with the status returned by reject, or
// forwards the request if that is 0.
func startRejectingProxy(t *testing.T, targetURL string, reject func(*http.Request) int) string {
	target, _ := url.Parse(targetURL)
	forward := httputil.NewSingleHostReverseProxy(target)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if status := reject(r); status != 0 {
			_, _ = io.Copy(io.Discard, r.Body)
			w.WriteHeader(status)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

func testImportExistingKeys(t *testing.T, c *nodetest.Cluster) {
	binary, text := makeBackups(t,
		putCommand("ie/\xfe", "old", 0), putCommand("ie/\xff", "\x00\xff", 0), putCommand("ie0", "outside", 0))
	start(t, c.URL, "kv", "put", "ie/\xfe", "new").wantExit(0, "")

	startWithInput(t, c.URL, binary, "kv", "import", "--prefix", "typo/").wantExit(1, "")
	startWithInput(t, c.URL, binary, "kv", "import", "--prefix", "ie/").wantExit(0, importSummary(1, 1, 0))
	wantItems(t, c, "ie", client.Item{Key: "ie/\xfe", Value: "new"}, client.Item{Key: "ie/\xff", Value: "\x00\xff"})

	startWithInput(t, c.URL, text, "kv", "import", "-", "--prefix", "ie/", "--overwrite").wantExit(0, importSummary(2, 0, 0))
	wantItems(t, c, "ie", client.Item{Key: "ie/\xfe", Value: "old"}, client.Item{Key: "ie/\xff", Value: "\x00\xff"})
}

func testImportExpiry(t *testing.T, c *nodetest.Cluster) {
	now := time.Now()
	binary, _ := makeBackups(t, putCommand("ix/binary", "", time.Hour))
	startWithInput(t, c.URL, binary, "kv", "import").wantExit(0, importSummary(1, 0, 0))

	hourAgo := now.Add(-time.Hour).Format(time.RFC3339)
	old := `{"dengine_backup":1,"keys":3,"time":"` + hourAgo + `"}
		{"key":"ix/expired","value":"","ttl":"59m"}
		{"key":"ix/live","value":"","ttl":"3h"}
		{"key":"ix/permanent","value":""}`
	startWithInput(t, c.URL, old, "kv", "import").wantExit(0, importSummary(2, 0, 1))

	headerless := `{"key":"ix/past","value":"","expires":"` + hourAgo + `"} {"key":"ix/relative","value":"","ttl":"4h"}`
	startWithInput(t, c.URL, headerless, "kv", "import").wantExit(0, importSummary(1, 0, 1))

	wantItems(t, c, "ix/",
		client.Item{Key: "ix/binary", Expires: now.Add(time.Hour)},
		client.Item{Key: "ix/live", Expires: now.Add(2 * time.Hour)},
		client.Item{Key: "ix/permanent"},
		client.Item{Key: "ix/relative", Expires: now.Add(4 * time.Hour)})
}

// The damage is always beyond the first batch.
func testImportDamagedInput(t *testing.T, c *nodetest.Cluster) {
	binary, text := makeBackups(t, putCommand("id/a", strings.Repeat("x", 200<<10), 0), putCommand("id/b", "last", 0))
	for _, input := range []string{
		binary[:len(binary)-1],
		strings.Replace(binary, "last", "lost", 1),
		text[:len(text)-3],
		text[:strings.LastIndex(text, "{")],
		jsonKeys("id/", 1500) + `{"key":"id/z","value":"","expires":"soon"}`,
		"",
	} {
		startWithInput(t, c.URL, input, "kv", "import").wantExit(1, "")
	}
	wantItems(t, c, "id/")
}

func testImportList(t *testing.T, c *nodetest.Cluster) {
	expires := time.Now().Add(time.Hour)
	start(t, c.URL, "kv", "put", "il/a", "\"<\n", "--ttl", "1h").wantExit(0, "")
	start(t, c.URL, "kv", "put", "il/\xff", "\xfe").wantExit(0, "")
	etag := start(t, c.URL, "kv", "get", "--etag", "il/\xff").line()

	list := start(t, c.URL, "kv", "list", "--json", "--prefix", "il/")
	first, second := list.line(), list.line()
	if want := `{"key_base64":"aWwv/w==","value_base64":"/g==","etag":"\"` + etag + `\""}`; second != want {
		t.Errorf("second line = %s, want %s", second, want)
	}

	start(t, c.URL, "kv", "delete", "--prefix", "il/").wantExit(0, "deleted 2 keys\n")
	startWithInput(t, c.URL, first+"\n"+second, "kv", "import").wantExit(0, importSummary(2, 0, 0))
	wantItems(t, c, "il/", client.Item{Key: "il/a", Value: "\"<\n", Expires: expires}, client.Item{Key: "il/\xff", Value: "\xfe"})
}

func testImportSplitsBatches(t *testing.T, c *nodetest.Cluster) {
	start(t, c.URL, "kv", "put", "is/00007", "new").wantExit(0, "")
	limited := startRejectingProxy(t, c.URL, func(r *http.Request) int {
		if r.ContentLength > 1000 {
			return http.StatusRequestEntityTooLarge
		}
		return 0
	})
	startWithInput(t, limited, jsonKeys("is/", 50), "kv", "import").wantExit(0, importSummary(49, 1, 0))

	tooLarge := `{"key":"is/large","value":"` + strings.Repeat("x", 1000) + `"}`
	startWithInput(t, limited, tooLarge, "kv", "import").wantExit(1, importSummary(0, 0, 0))
}

func testImportResumes(t *testing.T, c *nodetest.Cluster) {
	var requests atomic.Int32
	failing := startRejectingProxy(t, c.URL, func(*http.Request) int {
		if requests.Add(1) > 1 {
			return http.StatusForbidden
		}
		return 0
	})

	input := jsonKeys("ir/", 1500)
	startWithInput(t, failing, input, "kv", "import").wantExit(4, importSummary(1000, 0, 0))
	startWithInput(t, c.URL, input, "kv", "import").wantExit(0, importSummary(500, 1000, 0))
}

func testDeletePrefix(t *testing.T, c *nodetest.Cluster) {
	const count = kv.MaxTxnKeys + 1
	input := jsonKeys("dp/", count) + `{"key":"dp","value":""} {"key":"dp0","value":""}`
	startWithInput(t, c.URL, input, "kv", "import").wantExit(0, importSummary(count+2, 0, 0))

	start(t, c.URL, "kv", "delete", "--prefix", "dp/").wantExit(0, fmt.Sprintf("deleted %d keys\n", count))
	wantItems(t, c, "dp", client.Item{Key: "dp"}, client.Item{Key: "dp0"})
}
