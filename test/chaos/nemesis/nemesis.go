// Package nemesis injects random faults into a running cluster. It kills and suspends nodes,
// partitions and delays the network, breaks disks, corrupts data directories, skews clocks and
// changes the membership. Every fault is eventually healed. Node behaviour that no fault explains
// is reported as a finding. Checking what clients observe is left to other packages.
//
// To add a fault, write its Inject function next to similar ones and add an entry to Faults.
package nemesis

import (
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// A Fault is a type of failure that can be injected into a cluster.
type Fault struct {
	Name string
	What string // shown by --help

	Members     bool          // changes the membership, or a member's directory or addresses
	Lasting     bool          // slows down all nodes until they have accepted some writes
	Snapshots   bool          // forces a follower to install a snapshot
	startsAlone bool          // no other fault is active during Inject, but one may start before heal
	Least, Most time.Duration // bounds on the delay between Inject and heal
	guests      bool
	Power       bool // requires powerdisk, and therefore FUSE

	// Inject injects the fault and returns a description of what it did. Other faults may be active
	// at the same time, so heal must undo only this one.
	Strike func(*Cluster, *Random) (what string, heal func())
}

const ms = time.Millisecond

// Faults returns all available faults.
func Faults() []Fault {
	return []Fault{
		{
			Name: "kill", Strike: kill,
			What:  "SIGKILL of the leader, every other time after 150 ms in which its responses were lost",
			Least: 100 * ms, Most: 1500 * ms,
		},
		{
			Name: "kill-any", Strike: killAny,
			What:  "SIGKILL of any node",
			Least: 100 * ms, Most: 1500 * ms,
		},
		{
			Name: "kill-minority", Strike: killMinority,
			What:  "SIGKILL of as many nodes as may fail, at once",
			Least: 100 * ms, Most: 1500 * ms,
		},
		{
			Name: "kill-all", Strike: killAll,
			What:  "SIGKILL of every node, at once",
			Least: 100 * ms, Most: 1500 * ms,
		},
		{
			Name: "power", Power: true, Strike: cutPower,
			What:  "a power cut of one node, two or all: their disks lose or tear what was not synced",
			Least: 100 * ms, Most: 1500 * ms,
		},
		{
			Name: "pause", Strike: pause,
			What:  "SIGSTOP of a node for 0.5 to 5 s",
			Least: 500 * ms, Most: 5000 * ms,
		},
		{
			Name: "restart", Strike: restart,
			What:  "SIGTERM and start of every node, one after the other",
			Least: 10 * ms, Most: 100 * ms,
		},
		{
			Name: "leader-back", Strike: restartLeader,
			What:  "the leader killed and started at once, while as many others as may fail are away",
			Least: 1000 * ms, Most: 3000 * ms,
		},
		{
			Name: "behind", Snapshots: true, Strike: behind,
			What:  "a follower kept down until it needs a snapshot",
			Least: 10 * ms, Most: 500 * ms,
		},
		{
			Name: "transfer", Strike: transfer,
			What:  "leadership transferred to itself, to any node, or to one that is down, stopped or behind",
			Least: 10 * ms, Most: 1000 * ms,
		},
		{
			Name: "two-way", Strike: cutTwoWay,
			What:  "a node cut off from all others, or from the nodes; of five, also two of them together",
			Least: 500 * ms, Most: 3000 * ms,
		},
		{
			Name: "one-way", Strike: cutOneWay,
			What:  "data that a node sends is lost, while it still receives, or the reverse",
			Least: 500 * ms, Most: 3000 * ms,
		},
		{
			Name: "no-dial", Strike: blockDials,
			What:  "a follower that cannot connect to the leader, which connects to it",
			Least: 500 * ms, Most: 3000 * ms,
		},
		{
			Name: "leader-alone", Strike: cutLeader,
			What:  "the leader cut off from the other nodes, but not from clients",
			Least: 500 * ms, Most: 3000 * ms,
		},
		{
			Name: "ring", Strike: cutRing,
			What:  "each node has connections to two neighbours only; of three nodes, to one or two",
			Least: 500 * ms, Most: 3000 * ms,
		},
		{
			Name: "lb-cut", Strike: cutBalancer,
			What:  "the balancer cut off from some nodes",
			Least: 500 * ms, Most: 3000 * ms,
		},
		{
			Name: "slow", Strike: slow,
			What:  "delayed connections of a node, or of all nodes",
			Least: 1000 * ms, Most: 4000 * ms,
		},
		{
			Name: "lossy", Strike: lossy,
			What:  "connections of a node, or of all nodes, that sometimes stall or break",
			Least: 1000 * ms, Most: 4000 * ms,
		},
		{
			Name: "reset", Strike: reset,
			What:  "all connections of a follower reset several times a second",
			Least: 1000 * ms, Most: 3000 * ms,
		},
		{
			Name: "disk-slow", Strike: diskSlow,
			What:  "each write to a log takes up to 100 ms longer",
			Least: 1000 * ms, Most: 4000 * ms,
		},
		{
			Name: "disk-hang", Strike: diskHang,
			What:  "writes to a log hang for 0.5 to 4 s",
			Least: 500 * ms, Most: 4000 * ms,
		},
		{
			Name: "disk-error", Strike: diskFails("error"),
			What:  "writes to a log fail: the node exits",
			Least: 100 * ms, Most: 1500 * ms,
		},
		{
			Name: "disk-full", Strike: diskFails("enospc"),
			What:  "writes to a log fail because the disk is full: the node exits",
			Least: 100 * ms, Most: 1500 * ms,
		},
		{
			Name: "slow-disks", Lasting: true, Strike: lasting(slowDisks),
			What:  "each write to any log takes 0.3 to 2 s, and writes must go on",
			Least: 2000 * ms, Most: 5000 * ms,
		},
		{
			Name: "slow-links", Lasting: true, Strike: lasting(slowLinks),
			What:  "all round trips take 200 to 600 ms, and writes must go on",
			Least: 2000 * ms, Most: 5000 * ms,
		},
		{
			Name: "slow-cpu", Lasting: true, Strike: lasting(slowProcessors),
			What:  "all nodes run for 5 to 20 % of the time, and writes must go on",
			Least: 2000 * ms, Most: 5000 * ms,
		},
		{
			Name: "corrupt", Strike: corrupt,
			What:  "a node started with a truncated file or a flipped bit, which is repaired afterwards",
			Least: 10 * ms, Most: 100 * ms,
		},
		{
			Name: "old-copy", Strike: oldCopy,
			What:  "a node started with a copy of its directory from before its last run, which it must detect",
			Least: 10 * ms, Most: 100 * ms,
		},
		{
			Name: "clock", Strike: clockJump,
			What:  "wall clocks that jump by up to a year, at one node or at all",
			Least: 500 * ms, Most: 3000 * ms,
		},
		{
			Name: "grow", Members: true, Strike: grow, guests: true,
			What:  "one or two members added and removed again",
			Least: 100 * ms, Most: 3000 * ms,
		},
		{
			Name: "remove", Members: true, Strike: losing(remove),
			What:  "a member removed while it runs, emptied and added again",
			Least: 100 * ms, Most: 2000 * ms,
		},
		{
			Name: "empty", Members: true, Strike: losing(empty),
			What:  "as many data directories emptied as may be lost: the nodes rejoin by themselves",
			Least: 10 * ms, Most: 1000 * ms,
		},
		{
			Name: "put-back", Members: true, Strike: losing(putBack),
			What:  "a node that rejoined with an empty directory gets its old directory back for a while",
			Least: 500 * ms, Most: 3000 * ms,
		},
		{
			Name: "recover", Members: true, startsAlone: true, Strike: losing(recoverOne),
			What:  "all nodes killed and the newest one recovered, while the others return with their old data",
			Least: 500 * ms, Most: 3000 * ms,
		},
		{
			Name: "copy", Members: true, Strike: openCopy, guests: true,
			What:  "a copy of a member's directory opened elsewhere, beside the member",
			Least: 500 * ms, Most: 6000 * ms,
		},
		{
			Name: "move", Members: true, Strike: relocate, guests: true,
			What:  "a member at another address, of which only its own settings know",
			Least: 10 * ms, Most: 1000 * ms,
		},
		{
			Name: "stranger", Members: true, Strike: stranger, guests: true,
			What:  "a node of another cluster at a member's address, with the member's name and data of its own",
			Least: 500 * ms, Most: 4000 * ms,
		},
	}
}

// Names returns the names of faults, joined by "+".
func Names(faults []Fault) string {
	var names []string
	for _, f := range faults {
		names = append(names, f.Name)
	}
	return strings.Join(names, "+")
}

// Options returns the options for a cluster that supports the given faults.
func Options(faults []Fault, nodes int) harness.Options {
	o := harness.Options{Nodes: nodes, Relays: true, Faults: true}
	if slices.ContainsFunc(faults, func(f Fault) bool { return f.guests }) {
		o.Guests = guests(nodes)
	}
	if slices.ContainsFunc(faults, func(f Fault) bool { return f.Power }) {
		o.NewDisk = newPowerDisk
	}
	return o
}

// An Event records one injection of a fault.
type Event struct {
	At   time.Duration `json:"at_ns"`
	For  time.Duration `json:"for_ns"` // time until the fault was healed; recovery may have taken longer
	What string        `json:"what"`
}

const (
	// minGap and maxGap bound the random delay between faults.
	leastRest, mostRest = 100 * ms, 700 * ms

	// burstDuration is how long overlapping faults run before we wait for the cluster to become
	// healthy.
	bout = 10 * time.Second
)

// RunFaults repeatedly injects and heals faults for the given duration, then waits for the cluster
// to become healthy. Events are timestamped using now.
//
// A single fault is always injected into a healthy cluster. Multiple faults run independently and
// overlap at random, with a pause after each burst for the cluster to recover.
func (c *Cluster) Attack(faults []Fault, lasts time.Duration, seed uint64, now func() time.Duration) {
	c.T.Helper()
	strike := func(f Fault, r *Random) {
		// Both sleeps are deliberate random delays, not waits for a condition.
		time.Sleep(r.between(leastRest, mostRest))
		struck, ended := c.admit(f)
		defer ended()

		at := now()
		what, heal := f.Strike(c, r)
		struck()
		time.Sleep(r.between(f.Least, f.Most))
		heal()

		c.mu.Lock()
		defer c.mu.Unlock()
		c.events = append(c.events, Event{at, now() - at, what})
	}

	chances := make([]*Random, len(faults))
	for i := range chances {
		chances[i] = newRandom(seed, uint64(i)<<32) // clients use the same seed with small stream numbers
	}

	for end := time.Now().Add(lasts); time.Now().Before(end); {
		c.awaitComplete()
		until := time.Now()
		if len(faults) > 1 {
			until = until.Add(min(bout, time.Until(end)))
		}

		var healed atomic.Int32
		var wg sync.WaitGroup
		for i, f := range faults {
			wg.Go(func() {
				strike(f, chances[i])
				for time.Now().Before(until) {
					strike(f, chances[i])
				}
				healed.Add(1)
			})
		}
		if wg.Wait(); int(healed.Load()) < len(faults) {
			c.T.Fatal("failed to inject or heal a fault")
		}
	}

	c.awaitComplete()
}

// beginFault blocks until f is allowed to start. The caller must call injected after Inject
// returns, and done after the fault is healed or the round fails.
func (c *Cluster) admit(f Fault) (struck, ended func()) {
	if f.startsAlone {
		c.turn.Lock()
		struck = sync.OnceFunc(c.turn.Unlock)
		ended = struck
	} else {
		c.turn.RLock()
		struck = func() {}
		ended = c.turn.RUnlock
	}
	if f.Lasting {
		return struck, ended
	}

	c.countDisturbance(1)
	endTurn := ended
	return struck, func() {
		c.countDisturbance(-1)
		endTurn()
	}
}

// addDisruptions adjusts the count of active non-sustained faults.
func (c *Cluster) countDisturbance(change int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.disturbances += change
	c.disturbedAt = time.Now()
}

// timeSinceDisruption returns how long it has been since a non-sustained fault was active.
func (c *Cluster) undisturbedFor() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.disturbances > 0 {
		return 0
	}
	return time.Since(c.disturbedAt)
}

// Random is a deterministic source of random choices for one fault.
type Random struct {
	*rand.Rand
	deck []int
	turn int
}

func newRandom(seed, n uint64) *Random { return &Random{Rand: rand.New(rand.NewPCG(seed, n))} }

// deal returns a random number in [0, n). As with a shuffled deck, every number comes up once
// before any is repeated.
func (r *Random) deal(n int) int {
	if len(r.deck) == 0 {
		r.deck = r.Perm(n)
	}
	card := r.deck[0]
	r.deck = r.deck[1:]
	return card
}

// between returns a random duration in [lo, hi).
func (r *Random) between(least, most time.Duration) time.Duration {
	return least + time.Duration(r.Int64N(int64(most-least)))
}
