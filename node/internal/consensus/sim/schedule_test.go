package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/engine"
)

// A schedule runs in three phases while clients read and write. The invariants and the model check
// every step, and the history provides an independent check based only on what some of the clients
// observed.
//
//  1. Half of the schedules start by changing the membership or by starting a node from an older
//     copy of its directory.
//  2. A series of faults is injected (faults_test.go), possibly with slow disks, network or CPU.
//     The other half of the schedules change the membership during this phase. Writes must resume
//     once the faults stop, even though the cluster is still slow and a minority may still be down.
//  3. Everything is repaired. All nodes must converge on the same state, and the history must be
//     linearizable.

const faultsPerSchedule = 10

// membershipChanges can only be applied to a healthy cluster.
var changes = []fault{
	{"no membership change", func(*schedule, int) {}},
	{"grow", func(s *schedule, _ int) {
		s.start(s.newcomer())
		s.awaitReady(slowLimit, s.newcomer())
		s.members = append(s.members, s.newcomer())
	}},
	{"grow and remove", func(s *schedule, victim int) {
		s.start(s.newcomer())
		s.awaitReady(slowLimit, s.newcomer())
		s.check(s.node(s.newcomer()).Group.RemoveMember(s.ctx, name(victim)))
		s.kill(victim)
		s.members = append(without(s.members, victim), s.newcomer())
	}},
	{"wiped directory", func(s *schedule, victim int) {
		s.kill(victim)
		s.empty(victim)
		s.start(victim)
		s.awaitReady(slowLimit, victim)
	}},
	{"older copy", func(s *schedule, victim int) {
		s.kill(victim)
		older := s.copyDir(victim)
		s.start(victim)
		s.awaitReady(slowLimit, victim)
		s.kill(victim)

		s.swapDir(victim, older)
		s.start(victim)
		s.await(slowLimit, "the older copy to be rejected", func() bool {
			return errors.Is(s.node(victim).Err(), peer.ErrOlderCopy)
		})

		s.kill(victim)
		s.swapDir(victim, older)
		s.start(victim)
	}},
}

// copyDir copies a stopped node's data directory and returns the path of the copy.
func (c *cluster) copyDir(host int) string {
	copied := c.dataDir(host) + ".copy"
	c.check(os.CopyFS(copied, os.DirFS(c.dataDir(host))))
	return copied
}

// swapDir swaps the host's data directory with the directory at other.
func (c *cluster) swapDir(host int, other string) {
	c.note("swap the data directory of %s", name(host))
	dir := c.dataDir(host)
	c.invariants.noteExchange(host)
	c.check(os.Rename(dir, dir+".tmp"))
	c.check(os.Rename(other, dir))
	c.check(os.Rename(dir+".tmp", other))
}

// A schedule holds the state of one randomised run.
type schedule struct {
	*cluster
	covered    *coverage
	members    []int
	slow       conditions
	ctx        context.Context // cancelled to stop the clients
	background sync.WaitGroup
	client     *client // all other clients are forked from this one

	leaving []int       // the member being removed during the faults, if any
	hasLeft atomic.Bool // set once the removal has succeeded
}

// maxCPUCost returns the upper bound on CPU time per message. All nodes share one CPU, and the
// number of connections is quadratic in the number of nodes.
func (s *schedule) maxWork() time.Duration {
	return 40 * ms / time.Duration(len(s.members)*len(s.members))
}

// writeLimit returns the time allowed for a write after the faults. Adding a member can lower
// maxCPUCost below the cost already chosen, so the limit is scaled by the resulting overload.
func (s *schedule) writeLimit() time.Duration {
	overload := max(1, float64(s.slow.work)/float64(s.maxWork()))
	return time.Duration(overload * float64(slowLimit))
}

func TestRandomSchedules(t *testing.T) {
	t.Parallel()
	covered := &coverage{counts: make(map[string]int)}
	t.Cleanup(func() { t.Log("covered:\n" + covered.String()) })

	end := time.Now().Add(time.Duration(*minutes * float64(time.Minute)))
	var started atomic.Uint64
	var hasFailed atomic.Bool // stops new schedules from starting
	for worker := range runtime.GOMAXPROCS(0) {
		t.Run(fmt.Sprint("worker=", worker), func(t *testing.T) {
			t.Parallel()
			for {
				number := started.Add(1) - 1
				isDone := number >= uint64(*schedules) && time.Now().After(end)
				if isDone || hasFailed.Load() {
					return
				}
				seed := *firstSeed + number
				if !t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { runSchedule(t, seed, covered) }) {
					hasFailed.Store(true)
				}
			}
		})
	}
}

func runSchedule(t *testing.T, seed uint64, covered *coverage) {
	hasTLS := seed%21 == 0 // rare, because handshakes make a schedule four times slower
	shape := setup{nodes: 3 + 2*int(seed/2%2), seed: seed, tls: hasTLS, slow: lan, tune: tuneForSchedules(seed)}

	defer func() { // deferred because a failed simulation exits this goroutine
		if t.Failed() {
			t.Logf("to reproduce these faults: make sim SEED=%d SCHEDULES=1", seed)
		}
	}()

	simulate(t, shape, func(c *cluster) {
		began := time.Now()
		ctx, endClients := context.WithCancel(context.Background())
		s := &schedule{cluster: c, covered: covered, members: c.initialMembers(), ctx: ctx}
		defer s.background.Wait()
		defer endClients()

		seen := newHistory()
		for id := range clients {
			random := rand.New(rand.NewPCG(seed, uint64(3+id)))
			s.background.Go(func() { seen.runClient(ctx, c, id, random) })
		}
		s.background.Go(s.watchPrimaries)

		s.client = &client{
			cluster:    c,
			model:      newModel(c.invariants, c.hosts[0].config.IdempotencyWindow),
			ctx:        ctx,
			background: &s.background,
			random:     rand.New(rand.NewPCG(seed, 0)),
		}
		s.client.start()

		s.causeFaults()
		for range 3 {
			covered.noteWait(s.mustWrite(s.writeLimit(), "after the faults stopped"))
		}
		s.repairAll()
		endClients()
		s.background.Wait()
		s.checkEnd(seen)

		covered.add("schedules", 1)
		covered.add(fmt.Sprintf("schedules with %d nodes", shape.nodes), 1)
		covered.add(fmt.Sprint("schedules with the log store ", c.hosts[0].config.LogStore), 1)
		covered.add("operations checked", seen.check(c.t))
		covered.add("writes with an unknown outcome", seen.unknowns)
		s.client.model.locked(func() {
			for what, count := range s.client.model.counts {
				covered.add(what, count)
			}
		})

		dials, _ := c.traffic()
		c.note("%d connections were opened", dials)
		covered.add("connections opened", dials)
		covered.add("terms", int(c.term()))
		covered.add("snapshots installed", strings.Count(c.logs.String(), "Installed remote snapshot"))
		covered.add("virtual seconds", int(time.Since(began).Seconds()))
	})
}

// frequentSnapshots compacts the log so often that a node needs a snapshot after a few seconds of
// downtime.
func snapshotsOften(cfg *engine.Config) {
	cfg.SnapshotInterval = time.Second
	cfg.SnapshotThreshold = 10
	cfg.TrailingLogs = 10
}

// tuneForSchedules returns the config overrides for a seed. Sessions are short enough to expire
// during a schedule. For some seeds, idempotency keys also expire and fill up their table. Log
// retention varies from almost nothing to enough for followers to catch up without a snapshot.
func tuneForSchedules(seed uint64) func(*engine.Config) {
	return func(cfg *engine.Config) {
		snapshotsOften(cfg)
		cfg.TrailingLogs = []uint64{10, 10, 2, 1000, 10}[seed%5]
		cfg.SessionTimeout = 10 * time.Second
		cfg.WeakerReads = true
		if seed%3 == 1 {
			cfg.IdempotencyWindow = 8 * time.Second
			cfg.MaxIdempotencyKeys = 12
		}
	}
}

// injectFaults runs the first two phases of a schedule, returning when the faults have stopped.
func (s *schedule) causeFaults() {
	changeAt := s.random.IntN(2 * faultsPerSchedule)
	changesAmid := changeAt < faultsPerSchedule
	if !changesAmid {
		s.strikeOneOf(changes)
	}

	s.becomeSlow()
	for i := range faultsPerSchedule {
		switch {
		case i == changeAt:
			s.strikeOneOf(changesAmidFaults)
		case s.random.IntN(4) == 0:
			s.strikeOneOf(ambushes)
		case s.random.IntN(3) == 0:
			s.strikeUnderLoad()
		default:
			s.strikeOneOf(faults)
		}
		time.Sleep(s.between(0, 2*time.Second))
		s.repairSome()
	}

	s.endCutsAndHangs()
	down := without(s.members, s.running()...)
	if !changesAmid { // leaving a minority down is only safe if we know who the voters are
		down = down[min(len(down), (len(s.members)-1)/2):]
	}
	s.start(down...)
}

// injectOneOf injects a random fault from choices. Half of the time it targets the leader, and
// otherwise a random member.
func (s *schedule) strikeOneOf(choices []fault) {
	victim := s.pick(s.members)
	prefersLeader := s.random.IntN(2) == 0
	if leader := s.leader(); prefersLeader && slices.Contains(s.members, leader) {
		victim = leader
	}
	if s.node(victim) == nil {
		s.start(victim)
	}

	s.strikeAt(victim, choices)
}

// injectOn injects a random fault from choices on victim, which must be running.
func (s *schedule) strikeAt(victim int, choices []fault) {
	f := choices[s.random.IntN(len(choices))]
	s.note("fault: %s on %s", f.name, name(victim))
	s.covered.add("fault: "+f.name, 1)
	f.strike(s, victim)
}

// slowDown degrades disk latency, round-trip time, bandwidth and CPU speed, each with a probability
// of 1/3.
func (s *schedule) becomeSlow() {
	isSlow := func(what string) bool {
		if s.random.IntN(3) > 0 {
			return false
		}
		s.covered.add("slow: "+what, 1)
		return true
	}

	slow := lan
	if isSlow("round trips") {
		slow.roundTrip = s.between(0, 600*ms)
	}
	if isSlow("bandwidth") {
		slow.mbit = 1 + 9*s.random.Float64()
	}
	if isSlow("CPU") {
		slow.work = s.between(0, s.maxWork())
	}
	s.set(slow)
	s.slow = slow
	s.note("network and CPU conditions: %+v", slow)

	longest := 3 * ms
	if isSlow("disks") {
		longest = 2 * time.Second
	}
	for _, i := range s.members {
		fsync := s.between(0, longest)
		s.note("each fsync on %s takes %v", name(i), fsync)
		s.slowDisks(fsync, i)
	}
}

// repairSome repairs a random subset of the faults, so that the cluster spends most of its time
// partially degraded.
func (s *schedule) repairSome() {
	if s.random.IntN(2) == 0 {
		s.endCutsAndHangs()
	}
	for _, i := range s.members {
		if isRestarted := s.random.IntN(2) == 0; isRestarted && s.node(i) == nil {
			s.start(i)
		}
	}
}

func (s *schedule) endCutsAndHangs() {
	s.note("heal the network and hung disks")
	s.heal()
	for _, h := range s.hosts {
		h.isHung.Store(false)
	}
}

func (s *schedule) repairAll() {
	s.note("restore normal speed")
	s.set(lan)
	s.slowDisks(0, s.members...)
	s.start(without(s.members, s.running()...)...)
	s.finishChange()
	s.awaitReady(slowLimit, s.members...)
}

// watchPrimaries fails the test if two nodes are ever primary at the same time, except just after a
// restart. A restarted voter doesn't remember responding to the leader and can support an election
// immediately, while the leader relies on that response for up to a heartbeat timeout.
func (s *schedule) watchPrimaries() {
	for clock.Sleep(s.ctx, 100*ms) {
		var primaries []string
		for i := range s.hosts {
			if n := s.node(i); n != nil && n.Group.Report().Primary {
				primaries = append(primaries, name(i))
			}
		}

		isAfterRestart := time.Since(time.Unix(0, s.lastEnd.Load())) < s.hosts[0].config.HeartbeatTimeout
		if len(primaries) > 1 && !isAfterRestart {
			s.note("two primaries")
			s.t.Errorf("%v are primary at the same time", primaries)
			return
		}
	}
}

// checkFinalState reads every key one last time and checks that all nodes are running and have the
// same state.
func (s *schedule) checkEnd(seen *history) {
	for _, key := range slices.Collect(maps.Keys(seen.byKey)) {
		s.await(slowLimit, "the final read of "+key, func() bool {
			return seen.readKey(context.Background(), s.node(s.members[0]), key) == nil
		})
	}

	// With the clients stopped, only the leader's ticks advance the cluster clock.
	s.await(slowLimit, "the invariant that "+string(expiresInTime), func() bool {
		items := slices.Collect(maps.Values(s.client.model.latest()))
		return !slices.ContainsFunc(items, func(it item) bool { return it.deadline != 0 })
	})

	s.await(slowLimit, "all nodes to reach the same state", func() bool {
		hashes := make(map[string]bool)
		for _, i := range s.members {
			s.check(s.node(i).Err())
			hash, _ := s.node(i).StateHash()
			hashes[hash] = true
		}
		return len(hashes) == 1
	})

	for _, i := range s.members {
		p := s.hosts[i].probe
		p.locked(func() { p.ledger.compare(p.member, s.node(i).Group.State().View()) })
	}
}

// coverage collects statistics on what the schedules exercised.
type coverage struct {
	mu          sync.Mutex
	counts      map[string]int
	longestWait time.Duration
}

func (c *coverage) add(what string, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[what] += n
}

func (c *coverage) noteWait(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.longestWait = max(c.longestWait, d)
}

func (c *coverage) String() string {
	var text strings.Builder
	for _, what := range slices.Sorted(maps.Keys(c.counts)) {
		fmt.Fprintf(&text, "%9d %s\n", c.counts[what], what)
	}
	fmt.Fprintf(&text, "the longest wait for a write after the faults: %v", c.longestWait.Round(ms))
	return text.String()
}
