package matrix

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/test/harness"
)

const (
	roundTrip = 40 * time.Millisecond

	// patience is how long a request may keep waiting after the cluster has recovered. It is measured
	// in consecutive writes to the leader, so that it stretches when the machine is busy. On an idle
	// machine, they take about 5 s.
	patience = 100

	// To save CPU time, clients pause for up to maxPause between steps, except around a fault. Slow
	// rows stop pausing first, so that their responses are under way by then.
	maxPause     = 8 * time.Second
	slowLeadTime = 500 * time.Millisecond
	leadTime     = 300 * time.Millisecond
	trailTime    = 200 * time.Millisecond

	// pollInterval is roughly how long it takes a client to notice that its pause is over.
	pollInterval = 150 * time.Millisecond

	// readersPerRow is the number of clients in a row that reads. Reads are spread over the nodes, so
	// a single client would usually miss the one that fails.
	readersPerRow = 2
)

// A trial runs all rows against one fault.
type trial struct {
	*harness.Cluster
	t        *testing.T
	fault    fault
	balancer *conn // for the trial's own requests
	clients  []*client
	rings    atomic.Int64 // number of successful calls to ring
	edition  int64        // of the news that streams follow
	acks     ackLog       // of the writes to the watched keys
	troubled nodeSet      // nodes whose streams may end because of the current fault

	failed  *harness.Process // a node that must not be asked anything, because it may be frozen
	exposed map[string]bool  // names of the rows that had a request in flight at a fault
	stop    func()           // stops the clients and waits for them

	reloaded map[*harness.Process]bool // nodes that had a snapshot when they stopped
}

// newTrial starts a cluster and prepares the clients, but does not start them.
func newTrial(t *testing.T, f fault, o harness.Options, secure bool) *trial {
	t.Helper()
	o.Bank = true
	var token string
	if secure {
		token = secureOptions(t, &o, !f.is(partitions))
	}
	c := harness.Start(t, o)

	balancer := endpoint{addr: c.Frontend, tls: c.TLS, token: token}
	tr := &trial{
		Cluster: c, t: t, fault: f, balancer: &conn{endpoint: balancer},
		exposed: map[string]bool{}, reloaded: map[*harness.Process]bool{},
	}
	etag := seed(t, tr.balancer)
	tr.balancer.close()
	for _, p := range c.Nodes {
		c.WaitCaughtUp(p) // or an eventual read could miss the keys
	}

	for _, r := range rows {
		n := 1
		if r.is(reads) {
			n = readersPerRow
		}
		if r.is(follows) {
			n = len(c.Nodes)
		}
		for i := range n {
			key := fmt.Sprintf("client%03d", len(tr.clients))
			cl := &client{
				conn: conn{endpoint: balancer}, row: r, key: key, etag: etag,
				rings: &tr.rings, acks: &tr.acks, troubled: &tr.troubled,
			}
			if r.is(follows) {
				cl.stream.home = c.Nodes[i].Name
			}
			t.Cleanup(cl.close)
			t.Cleanup(cl.closeMirror)
			tr.clients = append(tr.clients, cl)
		}
	}
	return tr
}

// secureOptions makes the cluster require tokens and, if useTLS is set, TLS. It returns a token.
func secureOptions(t *testing.T, o *harness.Options, useTLS bool) (token string) {
	t.Helper()
	line, token, err := access.New("matrix", "read:", "write:", "route:/")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(file, []byte(line), 0o600); err != nil {
		t.Fatal(err)
	}

	args := []string{"--tokens", file}
	if useTLS {
		o.TLS = true
		args = append(args, "--tls", "on")
	}
	o.NodeArgs, o.LBArgs = slices.Concat(o.NodeArgs, args), slices.Concat(o.LBArgs, args)
	return token
}

// start starts the clients and waits until each has completed a step.
func (tr *trial) start() {
	tr.spreadWatches()

	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for _, c := range tr.clients {
		c.due.Store(true)
		wg.Go(func() {
			for c.pause(ctx) {
				c.step()
			}
		})
	}

	tr.stop = sync.OnceFunc(func() {
		cancel()
		done := make(chan struct{})
		go func() { wg.Wait(); close(done) }()
		// A poll may start just after the bell.
		for tr.ring() == nil && tr.publish() == nil && !closedWithin(done, pollInterval) {
		}
		<-done
	})
	tr.t.Cleanup(func() {
		tr.LB.Kill() // if the trial was aborted, this ends the requests
		tr.stop()
	})

	harness.Until(tr.t, "every client to complete a step", func() bool {
		return !slices.ContainsFunc(tr.clients, func(c *client) bool { return c.finished.Load() == 0 })
	})
}

func closedWithin(done <-chan struct{}, timeout time.Duration) bool {
	select {
	case <-done:
		return true
	case <-time.After(timeout):
		return false
	}
}

// ring writes the key that long polls are waiting for.
func (tr *trial) ring() error {
	defer tr.balancer.close() // it may be idle for longer than the balancer allows
	if _, err := tr.balancer.do(req("PUT /kv/bell")); err != nil {
		return err
	}
	tr.rings.Add(1)
	return nil
}

// strike calls inject while the clients are sending one request after another.
func (tr *trial) strike(inject func()) {
	defer tr.hurry(func(row) bool { return false })
	tr.hurry(func(r row) bool { return r.is(slow | polls) })
	time.Sleep(slowLeadTime/2 + rand.N(slowLeadTime/2))
	tr.hurry(func(row) bool { return true })
	time.Sleep(leadTime)

	for _, c := range tr.clients {
		if c.inFlight.Load() {
			tr.exposed[c.row.name] = true
		}
	}
	tr.t.Logf("%s: injecting the fault", time.Now().Format(timeFormat))
	inject()
	tr.checkReloads()
	time.Sleep(trailTime)
}

// checkReloads records which of the stopped nodes will restart from a snapshot, and adds the
// reloadedSnapshots effect once the cluster depends on such nodes alone.
func (tr *trial) checkReloads() {
	for _, p := range tr.Nodes {
		snapshots, _ := os.ReadDir(filepath.Join(p.Dir, "snapshots")) // on error, assume that there are none
		if !p.Running() && len(snapshots) > 0 {
			tr.reloaded[p] = true
		}
	}

	remembers := func(p *harness.Process) bool { return p.Running() && !tr.reloaded[p] }
	if len(tr.reloaded) > len(tr.Nodes)/2 && !slices.ContainsFunc(tr.Nodes, remembers) {
		tr.t.Log("the remaining nodes have restarted from snapshots, so they may have forgotten older changes")
		tr.fault.effects |= reloadedSnapshots
	}
}

// hurry makes the clients in the selected rows stop pausing, and lets the others pause again.
func (tr *trial) hurry(selected func(row) bool) {
	for _, c := range tr.clients {
		c.hurried.Store(selected(c.row))
	}
}

// awaitLeader waits for the cluster to recover, and returns its leader.
func (tr *trial) awaitLeader() (leader *harness.Process) {
	tr.t.Helper()
	harness.Eventually(tr.t, "the cluster to recover", func() error {
		for _, p := range tr.Nodes {
			if p == tr.failed {
				continue
			}
			if r, err := tr.Role(p); err == nil && r.Primary {
				leader = p
				return nil
			}
		}
		return errors.New("no node is primary")
	})
	return leader
}

// settle waits for the cluster to recover. It then records a failure for every client that takes too
// long to complete its current step, or the next one.
func (tr *trial) settle() {
	tr.t.Helper()
	tr.settleExceptPolls()

	polling := tr.currentSteps(func(r row) bool { return r.is(polls) })
	if err := tr.ring(); err != nil {
		tr.t.Errorf("writing the key that long polls wait for: %v", err)
	}
	tr.await(polling)
}

// settleExceptPolls is like settle, but leaves the long polls waiting.
func (tr *trial) settleExceptPolls() {
	tr.t.Helper()
	isPrompt := func(r row) bool { return !r.is(polls | follows) }
	current := tr.currentSteps(isPrompt)
	maps.Copy(current, tr.nextEdition())
	tr.await(current)

	next := tr.currentSteps(isPrompt)
	for c := range next {
		next[c]++
		c.due.Store(true)
	}
	tr.await(next)
}

// currentSteps returns the number of the latest step for each client in the selected rows.
func (tr *trial) currentSteps(selected func(row) bool) map[*client]int64 {
	steps := map[*client]int64{}
	for _, c := range tr.clients {
		if selected(c.row) {
			steps[c] = c.started.Load()
		}
	}
	return steps
}

// await waits until each client has made the given progress, and records a failure for those that
// exhaust our patience.
func (tr *trial) await(steps map[*client]int64) {
	tr.t.Helper()
	// Bypass the balancer, or our patience would grow if it delayed all writes.
	leader := conn{endpoint: tr.balancer.endpoint}
	leader.addr = tr.awaitLeader().HTTP
	defer leader.close()

	tick := time.Tick(roundTrip) // writes are faster than this only without delayed links
	for range patience {
		maps.DeleteFunc(steps, func(c *client, step int64) bool { return c.progress() >= step })
		if !tr.anyMustFinish(steps) {
			return
		}

		<-tick
		if _, err := leader.do(req("PUT /kv/clock")); err != nil {
			tr.t.Logf("%s: writing directly to the leader: %v", time.Now().Format(timeFormat), err)
			leader.addr = tr.awaitLeader().HTTP
		}
	}

	for c, step := range steps {
		if c.progress() < step && !tr.mayWait(c) {
			c.record(c.waiting())
		}
	}
}

// anyMustFinish reports whether any of the clients has no excuse for still waiting.
func (tr *trial) anyMustFinish(clients map[*client]int64) bool {
	for c := range clients {
		if !tr.mayWait(c) {
			return true
		}
	}
	return false
}

func (tr *trial) mayWait(c *client) bool { return excuse(c.row, tr.fault, c.waiting()) != nil }

// finish stops the clients and verifies the final state.
func (tr *trial) finish() {
	tr.t.Helper()
	tr.stop()
	tr.judgeEndings()

	var wg sync.WaitGroup
	for _, c := range tr.clients {
		wg.Go(c.audit)
	}
	wg.Wait()
	tr.WaitConverged()
}
