package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
)

// rqlited is the program of rqlite. This program cannot contain rqlite, as it contains etcd, so
// rqlite is measured only if it is installed.
const rqlited = "rqlited"

// rqlite is a cluster of three nodes with rqlite's default settings.
type rqlite struct {
	members []*harness.Process
	leader  string // HOST:PORT for clients
	client  http.Client
}

// startRqlite starts a cluster, and creates a table with keys and values.
func startRqlite(t harness.T, path string) *rqlite {
	t.Helper()
	const size = 3
	r := &rqlite{client: http.Client{Timeout: harness.Patience}}
	dir, ports := t.TempDir(), harness.FreePorts(t, 2*size)
	for i := range size {
		name := fmt.Sprintf("rqlite%d", i+1)
		p := harness.Foreign(t, dir, path, []string{
			"-node-id", name, "-http-addr", ports[i], "-raft-addr", ports[size+i],
			"-bootstrap-expect", fmt.Sprint(size), "-join", strings.Join(ports[size:], ","), filepath.Join(dir, name),
		})
		p.Name, p.HTTP = name, ports[i]
		r.members = append(r.members, p)
	}
	t.Cleanup(r.client.CloseIdleConnections)
	harness.Eventually(t, "a table in rqlite", func() error {
		if err := r.findLeader(); err != nil {
			return err
		}
		return r.execute("CREATE TABLE IF NOT EXISTS kv (k TEXT PRIMARY KEY, v TEXT) WITHOUT ROWID")
	})
	// The response to a statement that fails also has the status 200. The measurement checks only
	// the status, so check the response here.
	if err := r.execute(rqlitePut, benchmark.Keys[0], benchmark.Value); err != nil {
		t.Fatal(err)
	}
	return r
}

func (r *rqlite) pids() []int { return pids(r.members) }

// findLeader returns an error if the nodes do not agree on a leader.
func (r *rqlite) findLeader() error {
	leader := ""
	for _, p := range r.members {
		var nodes map[string]struct {
			API    string `json:"api_addr"`
			Leader bool   `json:"leader"`
		}
		if err := r.ask(http.MethodGet, p.HTTP, "/nodes", "", &nodes); err != nil {
			return fmt.Errorf("%s: %w", p.Name, err)
		}
		reported := ""
		for _, n := range nodes {
			if n.Leader {
				reported = strings.TrimPrefix(n.API, "http://")
			}
		}
		if reported == "" || len(nodes) != len(r.members) || leader != "" && reported != leader {
			return fmt.Errorf("%s reports %d nodes and the leader %q, and another node reports %q", p.Name, len(nodes), reported, leader)
		}
		leader = reported
	}
	r.leader = leader
	return nil
}

func (r *rqlite) steady(t harness.T) error {
	t.Helper()
	before := r.leader
	harness.Eventually(t, "rqlite's nodes to agree on a leader", r.findLeader)
	if r.leader != before {
		return fmt.Errorf("rqlite's leader changed from %s to %s", before, r.leader)
	}
	return nil
}

// execute runs a statement at the leader.
func (r *rqlite) execute(statement string, parameters ...any) error {
	body, err := json.Marshal([][]any{append([]any{statement}, parameters...)})
	if err != nil {
		return err
	}
	var response struct {
		Results []struct {
			Error string `json:"error"`
		} `json:"results"`
	}
	if err := r.ask(http.MethodPost, r.leader, rqliteExecute, string(body), &response); err != nil {
		return err
	}
	if len(response.Results) != 1 || response.Results[0].Error != "" {
		return fmt.Errorf("rqlite responds %+v to %s", response, statement)
	}
	return nil
}

func (r *rqlite) ask(method, addr, path, body string, into any) error {
	q, err := http.NewRequest(method, "http://"+addr+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	q.Header.Set("Content-Type", "application/json")
	a, err := r.client.Do(q)
	if err != nil {
		return err
	}
	defer a.Body.Close()
	b, err := io.ReadAll(a.Body)
	if err == nil && a.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", a.Status, b)
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(b, into)
}

const (
	rqliteExecute = "/db/execute"
	rqlitePut     = "INSERT OR REPLACE INTO kv(k, v) VALUES(?, ?)"
)

// write returns a load of k.Connections writes in flight at the leader.
func (r *rqlite) write(t harness.T, k benchmark.Key) request {
	t.Helper()
	return open(t, k, benchmark.Stream{
		Servers: []string{r.leader}, Connections: k.Connections, InFlight: k.Connections,
		Next: func(server string, out []byte) []byte { return appendRqlitePut(out, server, benchmark.RandomKey()) },
	})
}

const (
	rqliteBefore = `[["` + rqlitePut + `","`
	rqliteAfter  = `"]]`
)

// appendRqlitePut appends a request that writes a key. JSON does not escape any character of the
// key and the value.
func appendRqlitePut(out []byte, host, key string) []byte {
	length := len(rqliteBefore) + len(key) + len(`","`) + len(benchmark.Value) + len(rqliteAfter)
	out = benchmark.AppendHead(append(out, "POST "+rqliteExecute...), host, "\r\nContent-Type: application/json\r\nContent-Length: ")
	out = append(strconv.AppendInt(out, int64(length), 10), "\r\n\r\n"+rqliteBefore...)
	return append(append(append(append(out, key...), `","`...), benchmark.Value...), rqliteAfter...)
}
