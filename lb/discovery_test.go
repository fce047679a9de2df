package lb_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb"
	"github.com/dengine/dengine/test/harness"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

// formCluster makes each node report the given cluster id, with nodes as the member list.
func formCluster(cluster string, nodes ...*fakeNode) {
	var members []healthcheck.Member
	for _, n := range nodes {
		members = append(members, healthcheck.Member{ID: n.id, HTTP: n.http, Health: n.health, Raft: n.id + ":9081", Voter: true})
	}
	for _, n := range nodes {
		n.update(func(r *healthcheck.Report) { r.Cluster, r.Members = cluster, members })
	}
}

// waitForBackends waits until the balancer's backend ids are exactly want.
func (bal *testBalancer) waitForBackends(t testing.TB, want ...string) {
	t.Helper()
	eventually(t, "the backends to be "+strings.Join(want, ", "), func() bool {
		var got []string
		for _, be := range bal.Status().Backends {
			got = append(got, be.ID)
		}
		return slices.Equal(got, want)
	})
}

// backend returns the status of the backend with the given id, or the zero value if there is none.
func (bal *testBalancer) backend(id string) lb.BackendStatus {
	for _, be := range bal.Status().Backends {
		if be.ID == id {
			return be
		}
	}
	return lb.BackendStatus{}
}

// sampleReaders sends a series of reads and returns the sorted ids of the nodes that served them.
func (bal *testBalancer) sampleReaders(t testing.TB) (ids []string) {
	t.Helper()
	c := client(t)
	for range 12 {
		resp := do(t, c, "GET", bal.url("/kv/a"), "")
		if resp.status != 200 {
			t.Errorf("read through the balancer: got %+v, want status 200", resp)
		}
		if !slices.Contains(ids, resp.body) {
			ids = append(ids, resp.body)
		}
	}

	slices.Sort(ids)
	return ids
}

// Starting from a single configured node, the balancer tracks the membership as nodes are added,
// removed while still running, and moved to new addresses.
func TestBalancerTracksClusterMembership(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	formCluster("x", nodes...)
	bal := startBalancer(t, config(nodes[0]))
	bal.waitForView(t, 3, "") // discovered from a follower's report
	nodes[1].becomeLeader(2)
	bal.waitForView(t, 3, "n2")
	status := bal.Status()
	wantEqual(t, "balancer's cluster", status.Cluster, "x")
	wantEqual(t, "first backend's cluster", status.Backends[0].Cluster, "x")

	n4 := startNode(t, "n4")
	formCluster("x", nodes[1], nodes[2], n4) // n1's stale member list is ignored because it is not the leader
	bal.waitForBackends(t, "n2", "n3", "n4")
	bal.waitForView(t, 3, "n2") // n4 is listed before it has been checked
	if got := bal.sampleReaders(t); !slices.Equal(got, []string{"n2", "n3", "n4"}) {
		t.Errorf("reads went to %v, want n2, n3 and n4", got)
	}

	moved := startNode(t, "n3")
	formCluster("x", nodes[1], moved, n4)
	eventually(t, "n3 to be found at its new address", func() bool {
		be := bal.backend("n3")
		return be.HTTP == moved.http && be.Ready
	})
	hits := nodes[2].hits.Load()
	bal.sampleReaders(t)
	if nodes[2].hits.Load() != hits {
		t.Error("a read was sent to n3's old address")
	}

	formCluster("x", nodes[0], nodes[1])
	bal.waitForBackends(t, "n1", "n2")
}

// The backend is mistakenly configured with a node's health port instead of its HTTP port.
func TestBalancerDoesNotMistakeHealthPortForAPIPort(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	formCluster("x", nodes...)
	nodes[0].becomeLeader(2)

	health := nodes[0].health
	for _, addr := range []string{health, strings.Replace(health, "127.0.0.1", "localhost", 1)} {
		cfg := config()
		cfg.Backends = []lb.Backend{{HTTP: addr}}
		bal := startBalancer(t, cfg)
		bal.waitForView(t, 3, "n1")
		if got := bal.sampleReaders(t); !slices.Equal(got, []string{"n1", "n2", "n3"}) {
			t.Errorf("with health port %s configured as the backend, reads went to %v, want n1, n2 and n3", addr, got)
		}

		lb.Tune(&cfg).Discover = false
		bal = startBalancer(t, cfg)
		eventually(t, "the backend to be checked", func() bool { return bal.Status().Backends[0].State != "unchecked" })
		be := bal.Status().Backends[0]
		wantEqual(t, "Ready flag of the backend with discovery off", be.Ready, false)
		wantEqual(t, "Leader flag of the backend with discovery off", be.Leader, false)
		wantContains(t, "failure reason with discovery off", be.Reason, nodes[0].http)
	}
}

// A node from another cluster has taken over a member's address. It must not receive requests, even
// though it is a leader with a higher term.
func TestNodeFromAnotherClusterIsIgnored(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	formCluster("x", nodes...)
	formCluster("y", nodes[2])
	nodes[2].becomeLeader(9)
	cfg := config(nodes[2], nodes[0], nodes[1]) // listing it first must not matter
	bal := startBalancer(t, cfg)
	nodes[0].becomeLeader(2)
	bal.waitForView(t, 2, "n1")

	c := client(t)
	for range 6 {
		if resp := do(t, c, "PUT", bal.url("/kv/a"), "x"); resp.body != "n1" {
			t.Errorf("write with backends from two clusters: got %+v, want body n1", resp)
		}
	}
	if got := bal.sampleReaders(t); !slices.Equal(got, []string{"n1", "n2"}) {
		t.Errorf("reads went to %v, want n1 and n2", got)
	}

	nodes[0].becomeFollower(3) // leaves the other cluster's node as the only leader
	bal.waitForView(t, 2, "")
	if nodes[2].hits.Load() != 0 {
		t.Error("the node from the other cluster received a request")
	}
	wantState(t, bal.backend("n3"), "unready", "belongs to cluster y, but this balancer serves cluster x")
}

// Two of the three nodes are permanently lost, and the survivor bootstraps a new cluster from its
// data.
func TestBalancerSwitchesToRecoveredCluster(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	formCluster("x", nodes...)
	bal := startBalancer(t, config(nodes...))
	nodes[1].becomeLeader(5)
	bal.waitForView(t, 3, "n2")

	for _, n := range nodes[1:] { // replacement nodes at the same addresses are waiting to join
		n.update(func(r *healthcheck.Report) { *r = healthcheck.Report{ID: n.id, Role: healthcheck.RoleStarting} })
	}
	bal.waitForView(t, 1, "")

	nodes[0].update(func(r *healthcheck.Report) { r.After, r.Generation = []string{"x"}, 1 })
	formCluster("z", nodes[0])
	nodes[0].becomeLeader(1)
	bal.waitForView(t, 1, "n1")

	wantBody(t, do(t, client(t), "PUT", bal.url("/kv/a"), "x"), "n1")
}

// Two lost nodes come back with their old data while the recovered node is restarting.
func TestWriteWaitsForRecoveredClusterAlthoughOldOneHasLeader(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	stop := func(n *fakeNode) {
		n.update(func(r *healthcheck.Report) { *r = healthcheck.Report{ID: n.id, Role: healthcheck.RoleStarting} })
	}
	startRecovered := func() {
		nodes[0].update(func(r *healthcheck.Report) { r.After, r.Generation = []string{"x"}, 1 })
		formCluster("z", nodes[0])
		nodes[0].becomeLeader(1)
	}

	formCluster("x", nodes...)
	nodes[1].becomeLeader(4)
	bal := startBalancer(t, config(nodes...))
	bal.waitForView(t, 3, "n2")

	var oldReports []healthcheck.Report
	for _, n := range nodes[1:] {
		n.withLock(func() { oldReports = append(oldReports, n.report) })
		stop(n)
	}
	bal.waitForView(t, 1, "")
	startRecovered()
	bal.waitForView(t, 1, "n1")

	stop(nodes[0])
	bal.waitForView(t, 0, "")
	for i, n := range nodes[1:] {
		n.update(func(r *healthcheck.Report) { *r = oldReports[i] })
		eventually(t, "the old node to be refused", func() bool { return strings.Contains(bal.backend(n.id).Reason, "cluster x") })
	}

	held := doAsync(client(t), "PUT", bal.url("/kv/a"), "x")
	eventually(t, "the write to wait or end", func() bool { return bal.Status().Held.Now == 1 || len(held) > 0 })

	startRecovered()
	wantBody(t, await(t, held), "n1")
}

// The nodes are restored from a backup that includes the old cluster's sessions. The balancer
// should switch to the new cluster without replaying writes that it sent to the old one.
func TestWritesAreNotReplayedOnRestoredCluster(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	formCluster("x", dc.nodes...)
	cfg := config(dc.nodes...)
	bal := dc.startBalancer(t, cfg)
	c := client(t)

	dc.setFault(dc.nodes[0], fault{before: func(ctx *fasthttp.RequestCtx) bool {
		if string(ctx.Path()) == "/kv/lost" {
			dc.nodes[0].becomeFollower(3)
			return hangUp(ctx)
		}
		return false
	}})

	if r := do(t, c, "PUT", bal.url("/kv/a"), "x"); r.status != 200 {
		t.Fatalf("write before the restore: got %+v, want status 200", r)
	}
	lost := doAsync(c, "PUT", bal.url("/kv/lost"), "x")
	eventually(t, "the write to wait for a leader", func() bool { return bal.Status().Held.Now == 1 })

	// Switch all the nodes before notifying the balancer, so that none is left in the old cluster.
	for _, n := range dc.nodes {
		n.withLock(func() { n.report.Cluster, n.report.After, n.report.Generation = "z", []string{"x"}, 1 })
	}
	formCluster("z", dc.nodes...)
	resp := await(t, lost)
	wantStatus(t, resp, 504)
	wantOutcome(t, resp, "unknown")
	wantBodyContains(t, resp, "cluster has been replaced")

	dc.setFault(dc.nodes[0], fault{})
	dc.nodes[1].becomeLeader(1) // terms restart at 1 in the new cluster
	bal.waitForView(t, 3, "n2")
	bal.waitForSession(t, "open")
	wantStatus(t, do(t, c, "PUT", bal.url("/kv/b"), "x"), 200)
	dc.checkExecutedOnce(t, "/kv/b", 1)

	dc.withLock(func() {
		wantEqual(t, "attempts for the write whose response was lost", dc.arrived["/kv/lost"], 1)
		if len(dc.opened) != 2 {
			t.Fatalf("sessions opened = %d, want 2", len(dc.opened))
		}
		for dedupID := range dc.sequences["/kv/b"] {
			if !strings.HasPrefix(dedupID, dc.opened[1]) {
				t.Errorf("write used sequence number %q, want one from the new session %s", dedupID, dc.opened[1])
			}
		}
	})
	if s := bal.Status(); s.Cluster != "z" {
		t.Errorf("balancer's cluster ID after the restore = %q, want z", s.Cluster)
	}
}

// All the nodes restart with empty disks and bootstrap a new cluster. A running balancer must not
// switch to it, and its errors should explain what to do. It resumes as soon as the old data is
// back. A balancer started in the meantime serves the new cluster.
func TestBalancerStopsUsingClusterThatLostItsData(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t)
	formCluster("x", nodes...)
	nodes[0].becomeLeader(5)
	bal, logs := startWithLogs(t, config(nodes...))
	bal.waitForView(t, 3, "n1")

	for _, n := range nodes {
		n.setHandler(func(ctx *fasthttp.RequestCtx) { writeError(ctx, 503, "starting", "not-applied") })
		n.update(func(r *healthcheck.Report) { *r = healthcheck.Report{ID: n.id, Role: healthcheck.RoleStarting} })
	}
	bal.waitForView(t, 0, "")
	held := doAsync(client(t), "PUT", bal.url("/kv/held"), "x")
	eventually(t, "the write to wait", func() bool { return bal.Status().Held.Now == 1 })

	for _, n := range nodes {
		n.setHandler(nil)
	}
	formCluster("new", nodes...)
	nodes[1].becomeLeader(1)
	nodes[2].becomeFollower(1)

	const advice = "restart the balancer to serve new"
	resp := await(t, held)
	wantError(t, resp, 503, "other_cluster")
	wantOutcome(t, resp, "not-applied")
	wantBodyContains(t, resp, advice)
	if r := do(t, client(t), "GET", bal.url("/kv/a"), ""); r.status != 503 || !strings.Contains(r.body, advice) {
		t.Errorf("read after the nodes lost their data: got %+v, want status 503 with %q", r, advice)
	}
	if r := do(t, client(t), "GET", "http://"+bal.AdminAddr()+"/readyz", ""); r.status != 503 || !strings.Contains(r.body, advice) {
		t.Errorf("/readyz after the nodes lost their data: got %+v, want status 503 with %q", r, advice)
	}

	eventually(t, "the error to be logged", func() bool { return logs.FilterMessageSnippet(advice).Len() > 0 })
	if n := logs.FilterMessageSnippet(advice).FilterLevelExact(zap.ErrorLevel).Len(); n != 1 {
		t.Errorf("logged %d errors containing %q, want 1", n, advice)
	}

	later := startBalancer(t, config(nodes...))
	later.waitForView(t, 2, "n2")

	formCluster("x", nodes...)
	nodes[0].becomeLeader(6)
	nodes[1].becomeFollower(6)
	bal.waitForView(t, 3, "n1")
	wantBody(t, do(t, client(t), "PUT", bal.url("/kv/a"), "x"), "n1")
}

// If the leader's health port is unreachable, the balancer sends writes to the leader that the
// followers report. This must keep working across elections.
func TestLeaderIsInferredFromFollowers(t *testing.T) {
	t.Parallel()
	dc := startDedupCluster(t)
	formCluster("x", dc.nodes...)
	lead := func(leader *fakeNode, term uint64) {
		leader.becomeLeader(term)
		for _, n := range dc.nodes {
			if n != leader {
				n.becomeFollower(term)
			}
			n.update(func(r *healthcheck.Report) { r.Leader = healthcheck.Leader{ID: leader.id, HTTP: leader.http} })
		}
	}

	cfg := config(dc.nodes...)
	cfg.Backends[0].Health = harness.FreePorts(t, 1)[0]
	lead(dc.nodes[0], 2)
	bal := startBalancer(t, cfg)

	c := client(t)
	for i, leader := range []*fakeNode{dc.nodes[0], dc.nodes[1], dc.nodes[0]} {
		lead(leader, uint64(3+i))
		bal.waitForView(t, 2, leader.id)
		if r := do(t, c, "PUT", bal.url("/kv/a"), "x"); r.status != 200 || r.header.Get("Dengine-Node") != leader.id {
			t.Errorf("write with %s as leader: got %+v, want status 200 from that node", leader.id, r)
		}
	}

	wantState(t, bal.backend("n1"), "down", "its followers report it as the leader")
}
