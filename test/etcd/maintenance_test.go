package etcd_test

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/etcd"
	"github.com/dengine/dengine/test/harness"
)

// call sends a request to the JSON gateway of a member, or of a balancer that forwards connections.
func call(t *testing.T, c *etcd.Cluster, addr, path, body string) string {
	t.Helper()
	client := &http.Client{Transport: c.Client.Transport, Timeout: harness.WaitTimeout}
	resp, err := harness.Do(client, http.MethodPost, "https://"+addr+"/v3/"+path, body)
	if err != nil {
		t.Fatal(err)
	}
	if resp.Status != http.StatusOK {
		t.Fatalf("POST %s: status = %d, want 200; body: %s", path, resp.Status, resp.Body)
	}
	return resp.Body
}

// fill stores more than fits in the buffers of a snapshot that nobody reads.
func fill(t *testing.T, c *etcd.Cluster) {
	t.Helper()
	leader := c.Leader()
	for range 24 {
		call(t, c, leader.HTTP, "kv/put", fmt.Sprintf(`{"key": "YQ==", "value": %q}`, strings.Repeat("AAAA", 350_000)))
	}
}

// startDefragmenting makes a member of a filled cluster defragment for the rest of the test. It cannot
// finish while a snapshot is being downloaded.
func startDefragmenting(t *testing.T, c *etcd.Cluster, member *harness.Process) {
	t.Helper()
	send := func(path string) (*http.Response, error) {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+member.HTTP+path, strings.NewReader("{}")) // the URL is valid
		return c.Client.Transport.RoundTrip(req)
	}

	snapshot, err := send("/v3/maintenance/snapshot")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { snapshot.Body.Close() })

	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		if resp, err := send("/v3/maintenance/defragment"); err == nil {
			resp.Body.Close()
			t.Errorf("the defragmentation ended early, with status %d", resp.StatusCode)
		}
	})
}

// connect returns a connection that a member has answered and keeps open.
func connect(t *testing.T, c *etcd.Cluster, addr string) net.Conn {
	t.Helper()
	conn, err := tls.Dial("tcp", addr, c.Client.Transport.(*http.Transport).TLSClientConfig)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })

	_ = conn.SetDeadline(time.Now().Add(harness.WaitTimeout))
	io.WriteString(conn, "GET /version HTTP/1.1\r\nHost: etcd\r\n\r\n")
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	return conn
}

// Operators defragment because of a NOSPACE alarm, during which etcd only accepts deletions.
func TestFollowerStandsInWhileFullLeaderDefragments(t *testing.T) {
	t.Parallel()
	forEachVersion(t, func(t *testing.T, program string) {
		c := etcd.StartProgram(t, program, 3)
		fill(t, c)
		tcp, gateway := c.StartBalancer(repoRoot, etcd.TCP()), c.StartBalancer(repoRoot, etcd.Gateway())
		findLeader(t, c, tcp)
		leader := findLeader(t, c, gateway)
		for id := range 3 { // each member raises its own
			call(t, c, leader.HTTP, "maintenance/alarm", fmt.Sprintf(`{"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": %d}`, id+1))
		}

		open := connect(t, c, tcp.HTTP)
		startDefragmenting(t, c, leader)
		for _, balancer := range []*harness.Process{tcp, gateway} {
			waitForStatus(t, balancer, "the balancer to notice", func(s lb.Status) bool {
				return slices.ContainsFunc(s.Backends, func(be lb.BackendStatus) bool { return strings.Contains(be.Reason, "defrag") })
			})
		}
		output(t, etcdctl(t, c, tcp.HTTP, "del", "a"))
		post(t, gateway, "/v3/kv/deleterange", map[string][]byte{"key": []byte("a")})

		if _, err := io.Copy(io.Discard, open); os.IsTimeout(err) {
			t.Error("a connection to the leader stayed open, so its client's writes would stall")
		}
	})
}

// A follower would not have seen the client's token in use, and would let it expire.
func TestGatewaySendsRangesToLeader(t *testing.T) {
	t.Parallel()
	forEachVersion(t, func(t *testing.T, program string) {
		c := etcd.StartProgram(t, program, 3)
		gateway := c.StartBalancer(repoRoot, etcd.Gateway())
		waitForStatus(t, gateway, "all members to be up", func(s lb.Status) bool {
			return !slices.ContainsFunc(s.Backends, func(be lb.BackendStatus) bool { return !be.Ready })
		})

		var status struct{ Leader string }
		if err := json.Unmarshal([]byte(call(t, c, findLeader(t, c, gateway).HTTP, "maintenance/status", "{}")), &status); err != nil {
			t.Fatal(err)
		}
		for range 6 {
			page := post(t, gateway, "/v3/kv/range", map[string][]byte{"key": []byte("a")})
			if !strings.Contains(string(page), `"`+status.Leader+`"`) {
				t.Fatalf("range = %s, want it from member %s", page, status.Leader)
			}
		}
	})
}
