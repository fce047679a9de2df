package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/bench/benchmark"
)

func TestWriteTables(t *testing.T) {
	t.Parallel()
	for perSecond, want := range map[float64]string{
		280: "|2.80 (≥2.8)|",
		270: "|2.70 (≥2.8) **missed**|",
	} {
		var b benchmark.Book
		b.Record(1, writeKey("etcd", atLeader, 256), benchmark.Sample{PerSecond: 100, LoadCores: 1, ServerCores: 1})
		b.Record(1, writeKey(storeSystem("wal"), atLeader, 256), benchmark.Sample{PerSecond: perSecond, LoadCores: 1})
		out := writePart().tables(benchmark.Result{Rows: b.Rows(), Ratios: b.Judge(writePromises())})
		if !strings.Contains(out, want) {
			t.Errorf("%q is missing in\n%s", want, out)
		}
	}
}

func TestWriteTargets(t *testing.T) {
	t.Parallel()
	found := 0
	for _, p := range writePromises() {
		if p.AtLeast > 0 {
			found++
		}
	}
	if want := len(etcdTargets) + len(rqliteTargets) + 2*len(balancerTargets); found != want {
		t.Errorf("%d ratios have a target, want %d", found, want)
	}
}

// A request to rqlite has one statement with its parameters, and the correct length.
func TestRqlitePut(t *testing.T) {
	t.Parallel()
	in := bufio.NewReader(bytes.NewReader(appendRqlitePut(nil, "x:4001", benchmark.Keys[7])))
	r, err := http.ReadRequest(in)
	if err != nil {
		t.Fatal(err)
	}
	var got [][]string
	if err := json.NewDecoder(r.Body).Decode(&got); err != nil || len(got) != 1 || !slices.Equal(got[0], []string{rqlitePut, benchmark.Keys[7], benchmark.Value}) {
		t.Errorf("statements: got %q, %v, want one that writes key 7", got, err)
	}
	if _, err := r.Body.Read(make([]byte, 1)); in.Buffered() > 0 || err == nil {
		t.Errorf("bytes follow the statement: %v", err)
	}
	if r.Method != http.MethodPost || r.URL.Path != rqliteExecute || r.Host != "x:4001" {
		t.Errorf("request: got %s %s of %s, want POST %s of x:4001", r.Method, r.URL, r.Host, rqliteExecute)
	}
}
