package cost_test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
)

// A dataSet is a number of keys under "k/" that all hold the same JSON text, which is the most
// expensive kind of common value because its quotes need escaping.
type dataSet struct {
	keys, valueBytes int
}

func (d dataSet) value() string {
	return strings.Repeat(`{"id":12,"name":"alice"},`, d.valueBytes/25)
}

func (d dataSet) key(i int) string { return fmt.Sprintf("k/%06d", i) }

// batch returns the keys that a bulk read or write uses: as many as fit in a transaction.
func (d dataSet) batch() (keys []string) {
	for i := range min(d.keys, 1000, 1e6/d.valueBytes) {
		keys = append(keys, d.key(i))
	}
	return keys
}

// A feature is an operation to measure.
type feature struct {
	name string
	op   func()
}

// BenchmarkFeatures measures the same operations through each interface.
func BenchmarkFeatures(b *testing.B) {
	for _, d := range []dataSet{{5_000, 100}, {50_000, 100}, {200, 100_000}, {20, 1_000_000}} {
		b.Run(fmt.Sprintf("%dx%dB", d.keys, d.valueBytes), func(b *testing.B) {
			c := harness.Start(b, harness.Options{Programs: *programs})
			db := newClient(b, c)
			for first, n := 0, len(d.batch()); first < d.keys; first += n {
				var puts []client.Op
				for i := range n {
					puts = append(puts, client.Put(d.key(first+i), d.value(), 0))
				}
				if _, err := db.Do(b.Context(), puts...); err != nil {
					b.Fatal(err)
				}
			}

			for _, via := range []struct {
				name     string
				features func(*testing.B, *harness.Cluster, dataSet) []feature
			}{{"http", httpFeatures}, {"go", goFeatures}, {"python", pythonFeatures}, {"shell", shellFeatures}} {
				b.Run(via.name, func(b *testing.B) {
					for _, f := range via.features(b, c, d) {
						b.Run(f.name, func(b *testing.B) { measure(b, c, f.op) })
					}
				})
			}
		})
	}
}

func toJSON(b *testing.B, v any) string {
	text, err := json.Marshal(v)
	if err != nil {
		b.Fatal(err)
	}
	return string(text)
}

// txn returns a transaction that overwrites the data set's batch.
func (d dataSet) txn(b *testing.B) string {
	var puts []map[string]string
	for _, key := range d.batch() {
		puts = append(puts, map[string]string{"put": key, "value": d.value()})
	}
	return toJSON(b, map[string]any{"then": puts})
}

func httpFeatures(b *testing.B, c *harness.Cluster, d dataSet) []feature {
	send := func(method, path, body string) string {
		resp := c.Do(method, "http://"+c.Frontend+path, body)
		if resp.Status != http.StatusOK {
			b.Errorf("%s %s: status %d: %.200s", method, path, resp.Status, resp.Body)
		}
		return resp.Body
	}
	request := func(method, path, body string) func() { return func() { send(method, path, body) } }
	list := func(query string) func() {
		return func() {
			for cursor, more := "", true; more; {
				_, cursor, more = strings.Cut(send("GET", "/kv?limit=1000&prefix=k/&cursor="+cursor+query, ""), `],"cursor":"`)
				cursor, _, _ = strings.Cut(cursor, `"`)
			}
		}
	}

	return []feature{
		{"get", request("GET", "/kv/k/000000", "")},
		{"get raw", request("GET", "/kv/k/000000?raw", "")},
		{"put", request("PUT", "/kv/k/000000", d.value())},
		{"get many", request("POST", "/kv/get", toJSON(b, map[string]any{"keys": d.batch()}))},
		{"txn", request("POST", "/kv/txn", d.txn(b))},
		{"list", list("")},
		{"list keys", list("&keys_only&reverse")},
		{"count", request("GET", "/kv?prefix=k/&count", "")},
	}
}

func goFeatures(b *testing.B, c *harness.Cluster, d dataSet) []feature {
	db, ctx, value, keys := newClient(b, c), b.Context(), d.value(), d.batch()
	check := func(_ any, err error) {
		if err != nil {
			b.Error(err)
		}
	}
	var puts []client.Op
	for _, key := range keys {
		puts = append(puts, client.Put(key, value, 0))
	}

	return []feature{
		{"get", func() { check(db.Get(ctx, keys[0])) }},
		{"put", func() { check(db.Put(ctx, keys[0], value, 0)) }},
		{"get many", func() { check(db.GetMany(ctx, keys...)) }},
		{"txn", func() { check(db.Do(ctx, puts...)) }},
		{"list", func() {
			for item, err := range db.List(ctx, "k/") {
				check(item, err)
			}
		}},
		{"start watch", func() {
			for items, err := range db.Watch(ctx, "k/") {
				check(items, err)
				break
			}
		}},
	}
}

// pythonScript runs each line of its input as a statement, and prints a line when it has finished.
const pythonScript = `
import dengine, json, sys
db = dengine.Client(sys.argv[1])
keys, value = json.loads(input())
value = value.encode()
for statement in sys.stdin:
    exec(statement)
    print(flush=True)
`

// pythonFeatures shares one interpreter, so its CPU time only shows in the elapsed time.
func pythonFeatures(b *testing.B, c *harness.Cluster, d dataSet) []feature {
	python, err := harness.LookPath("python3")
	if err != nil {
		harness.Skip(b, err)
	}
	cmd := exec.CommandContext(b.Context(), python, "-B", "-c", pythonScript, c.Frontend)
	cmd.Dir = "../../client/python"
	cmd.Stderr = b.Output()
	stdin, err := cmd.StdinPipe()
	if err != nil {
		b.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		b.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = cmd.Wait() }) // the context has killed it

	done := bufio.NewScanner(stdout)
	run := func(statement string) func() {
		return func() {
			if _, err := io.WriteString(stdin, statement+"\n"); err != nil || !done.Scan() {
				b.Errorf("Python failed to run %.100s", statement)
			}
		}
	}
	run(toJSON(b, []any{d.batch(), d.value()}) + "\npass")()

	return []feature{
		{"get", run("db.get(keys[0])")},
		{"put", run("db.put(keys[0], value)")},
		{"get many", run("db.get_many(keys)")},
		{"txn", run(`db.txn([{"put": key, "value": value} for key in keys])`)},
		{"list", run(`list(db.list("k/"))`)},
		{"start watch", run(`next(iter(db.watch("k/")))`)},
	}
}

func shellFeatures(b *testing.B, c *harness.Cluster, d dataSet) []feature {
	program := filepath.Join(programDir(b), "dengine-node")
	run := func(stdin string, args ...string) func() {
		return func() {
			cmd := exec.Command(program, append([]string{"kv", "--url", c.Frontend}, args...)...)
			cmd.Stdin = strings.NewReader(stdin)
			cmd.Stderr = b.Output()
			if err := cmd.Run(); err != nil {
				b.Errorf("kv %s: %v", args[0], err)
			}
		}
	}

	var export strings.Builder
	for i := range d.keys {
		fmt.Fprintln(&export, toJSON(b, map[string]string{"key": "copy/" + d.key(i), "value": d.value()}))
	}
	load, remove := run(export.String(), "import"), run("", "delete", "--prefix", "copy/")

	return []feature{
		{"get", run("", "get", d.key(0))},
		{"put", run(d.value(), "put", d.key(0))},
		{"txn", run(d.txn(b), "txn")},
		{"list", run("", "list", "k/")},
		{"list json", run("", "list", "--json", "k/")},
		{"import and delete", func() { load(); remove() }},
	}
}
