// Package nemesis injects random faults into a running cluster. It kills and suspends nodes,
// partitions and delays the network, breaks disks, corrupts data directories, skews clocks and
// changes the membership. Every fault is eventually healed. Node behaviour that no fault explains
// is reported as a finding. Checking what clients observe is left to other packages.
//
// To add a fault, write its Inject function next to similar ones and add an entry to Faults.
//
// # Adding a fault
//
//  1. Write a function that injects the fault and returns a description and a function to heal it.
//  2. Add a line to Faults in nemesis.go.
//  3. Run the fault alone, "make chaos FAULTS=its-name ROUNDS=3 SECONDS=20", and then with another
//     one: FAULTS=its-name+kill.
//
// All faults follow these rules:
//
//   - Another fault may be active on the same node. Heal only your own; keepDown, stop, Net.Sever
//     and Fault are reference-counted for this purpose.
//   - Make every random choice with the function's Random.
//   - If the leader has just died, leader returns any node.
//   - If a node exits, the round fails unless a fault killed the node or broke its disk. Report
//     other problems with find.
//   - Wrap a fault that removes data directories in withSafeDataLoss. It runs only one such fault
//     at a time, and skips the fault if the nodes don't agree on the membership in time.
//   - Isolate a node before testing it with a corrupt or outdated directory. Otherwise, putting its
//     original directory back makes it forget the promises it made in the meantime.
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
	Name        string
	Description string // shown by --help

	// MinDuration and MaxDuration bound the delay between Inject and heal.
	MinDuration, MaxDuration time.Duration

	ChangesMembers bool // changes the membership, or a member's directory or addresses
	Sustained      bool // slows down all nodes until they have accepted some writes
	ForcesSnapshot bool // forces a follower to install a snapshot
	exclusive      bool // no other fault is active during Inject, but one may start before heal
	needsGuests    bool
	CutsPower      bool // requires powerdisk, and therefore FUSE

	// Inject injects the fault and returns a description of what it did. Other faults may be active
	// at the same time, so heal must undo only this one.
	Inject func(*Cluster, *Random) (desc string, heal func())
}

const ms = time.Millisecond

// Faults returns all available faults.
func Faults() []Fault {
	return []Fault{
		{
			Name: "kill", Inject: kill,
			Description: "SIGKILL of the leader, every other time after 150 ms in which its responses were lost",
			MinDuration: 100 * ms, MaxDuration: 1500 * ms,
		},
		{
			Name: "kill-any", Inject: killAny,
			Description: "SIGKILL of any node",
			MinDuration: 100 * ms, MaxDuration: 1500 * ms,
		},
		{
			Name: "kill-minority", Inject: killMinority,
			Description: "SIGKILL of as many nodes as may fail, at once",
			MinDuration: 100 * ms, MaxDuration: 1500 * ms,
		},
		{
			Name: "kill-all", Inject: killAll,
			Description: "SIGKILL of every node, at once",
			MinDuration: 100 * ms, MaxDuration: 1500 * ms,
		},
		{
			Name: "power", CutsPower: true, Inject: cutPower,
			Description: "a power cut of one node, two or all: their disks lose or tear what was not synced",
			MinDuration: 100 * ms, MaxDuration: 1500 * ms,
		},
		{
			Name: "pause", Inject: pause,
			Description: "SIGSTOP of a node for 0.5 to 5 s",
			MinDuration: 500 * ms, MaxDuration: 5000 * ms,
		},
		{
			Name: "restart", Inject: restart,
			Description: "SIGTERM and start of every node, one after the other",
			MinDuration: 10 * ms, MaxDuration: 100 * ms,
		},
		{
			Name: "leader-back", Inject: restartLeader,
			Description: "the leader killed and started at once, while as many others as may fail are away",
			MinDuration: 1000 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "behind", ForcesSnapshot: true, Inject: forceSnapshot,
			Description: "a follower kept down until it needs a snapshot",
			MinDuration: 10 * ms, MaxDuration: 500 * ms,
		},
		{
			Name: "transfer", Inject: transfer,
			Description: "leadership transferred to itself, to any node, or to one that is down, stopped or behind",
			MinDuration: 10 * ms, MaxDuration: 1000 * ms,
		},
		{
			Name: "two-way", Inject: cutTwoWay,
			Description: "a node cut off from all others, or from the nodes; of five, also two of them together",
			MinDuration: 500 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "one-way", Inject: cutOneWay,
			Description: "data that a node sends is lost, while it still receives, or the reverse",
			MinDuration: 500 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "no-dial", Inject: blockDials,
			Description: "a follower that cannot connect to the leader, which connects to it",
			MinDuration: 500 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "leader-alone", Inject: cutLeader,
			Description: "the leader cut off from the other nodes, but not from clients",
			MinDuration: 500 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "ring", Inject: cutRing,
			Description: "each node has connections to two neighbours only; of three nodes, to one or two",
			MinDuration: 500 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "lb-cut", Inject: cutBalancer,
			Description: "the balancer cut off from some nodes",
			MinDuration: 500 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "slow", Inject: slow,
			Description: "delayed connections of a node, or of all nodes",
			MinDuration: 1000 * ms, MaxDuration: 4000 * ms,
		},
		{
			Name: "lossy", Inject: lossy,
			Description: "connections of a node, or of all nodes, that sometimes stall or break",
			MinDuration: 1000 * ms, MaxDuration: 4000 * ms,
		},
		{
			Name: "reset", Inject: reset,
			Description: "all connections of a follower reset several times a second",
			MinDuration: 1000 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "disk-slow", Inject: diskSlow,
			Description: "each write to a log takes up to 100 ms longer",
			MinDuration: 1000 * ms, MaxDuration: 4000 * ms,
		},
		{
			Name: "disk-hang", Inject: diskHang,
			Description: "writes to a log hang for 0.5 to 4 s",
			MinDuration: 500 * ms, MaxDuration: 4000 * ms,
		},
		{
			Name: "disk-error", Inject: diskFails("error"),
			Description: "writes to a log fail: the node exits",
			MinDuration: 100 * ms, MaxDuration: 1500 * ms,
		},
		{
			Name: "disk-full", Inject: diskFails("enospc"),
			Description: "writes to a log fail because the disk is full: the node exits",
			MinDuration: 100 * ms, MaxDuration: 1500 * ms,
		},
		{
			Name: "slow-disks", Sustained: true, Inject: sustained(slowDisks),
			Description: "each write to any log takes 0.3 to 2 s, and writes must go on",
			MinDuration: 2000 * ms, MaxDuration: 5000 * ms,
		},
		{
			Name: "slow-links", Sustained: true, Inject: sustained(slowLinks),
			Description: "all round trips take 200 to 600 ms, and writes must go on",
			MinDuration: 2000 * ms, MaxDuration: 5000 * ms,
		},
		{
			Name: "slow-cpu", Sustained: true, Inject: sustained(slowCPUs),
			Description: "all nodes run for 5 to 20 % of the time, and writes must go on",
			MinDuration: 2000 * ms, MaxDuration: 5000 * ms,
		},
		{
			Name: "corrupt", Inject: corrupt,
			Description: "a node started with a truncated file or a flipped bit, which is repaired afterwards",
			MinDuration: 10 * ms, MaxDuration: 100 * ms,
		},
		{
			Name: "old-copy", Inject: oldCopy,
			Description: "a node started with a copy of its directory from before its last run, which it must detect",
			MinDuration: 10 * ms, MaxDuration: 100 * ms,
		},
		{
			Name: "clock", Inject: clockJump,
			Description: "wall clocks that jump by up to a year, at one node or at all",
			MinDuration: 500 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "grow", ChangesMembers: true, Inject: grow, needsGuests: true,
			Description: "one or two members added and removed again",
			MinDuration: 100 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "remove", ChangesMembers: true, Inject: withSafeDataLoss(removeMember),
			Description: "a member removed while it runs, emptied and added again",
			MinDuration: 100 * ms, MaxDuration: 2000 * ms,
		},
		{
			Name: "empty", ChangesMembers: true, Inject: withSafeDataLoss(emptyNodes),
			Description: "as many data directories emptied as may be lost: the nodes rejoin by themselves",
			MinDuration: 10 * ms, MaxDuration: 1000 * ms,
		},
		{
			Name: "put-back", ChangesMembers: true, Inject: withSafeDataLoss(putBack),
			Description: "a node that rejoined with an empty directory gets its old directory back for a while",
			MinDuration: 500 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "recover", ChangesMembers: true, exclusive: true, Inject: withSafeDataLoss(recoverOne),
			Description: "all nodes killed and the newest one recovered, while the others return with their old data",
			MinDuration: 500 * ms, MaxDuration: 3000 * ms,
		},
		{
			Name: "copy", ChangesMembers: true, Inject: runCopy, needsGuests: true,
			Description: "a copy of a member's directory opened elsewhere, beside the member",
			MinDuration: 500 * ms, MaxDuration: 6000 * ms,
		},
		{
			Name: "move", ChangesMembers: true, Inject: relocate, needsGuests: true,
			Description: "a member at another address, of which only its own settings know",
			MinDuration: 10 * ms, MaxDuration: 1000 * ms,
		},
		{
			Name: "stranger", ChangesMembers: true, Inject: runForeignNode, needsGuests: true,
			Description: "a node of another cluster at a member's address, with the member's name and data of its own",
			MinDuration: 500 * ms, MaxDuration: 4000 * ms,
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
	if slices.ContainsFunc(faults, func(f Fault) bool { return f.needsGuests }) {
		o.Guests = guestNames(nodes)
	}
	if slices.ContainsFunc(faults, func(f Fault) bool { return f.CutsPower }) {
		o.NewDisk = newPowerDisk
	}
	return o
}

// An Event records one injection of a fault.
type Event struct {
	At          time.Duration `json:"at_ns"`
	Duration    time.Duration `json:"for_ns"` // time until the fault was healed; recovery may have taken longer
	Description string        `json:"what"`
}

const (
	// minGap and maxGap bound the random delay between faults.
	minGap, maxGap = 100 * ms, 700 * ms

	// burstDuration is how long overlapping faults run before we wait for the cluster to become
	// healthy.
	burstDuration = 10 * time.Second
)

// RunFaults repeatedly injects and heals faults for the given duration, then waits for the cluster
// to become healthy. It returns early, with a finding, if a node exits with LogConflict. Events are
// timestamped using now.
//
// A single fault is always injected into a healthy cluster. Multiple faults run independently and
// overlap at random, with a pause after each burst for the cluster to recover.
func (c *Cluster) RunFaults(faults []Fault, duration time.Duration, seed uint64, now func() time.Duration) {
	c.T.Helper()
	inject := func(f Fault, r *Random) {
		// Both sleeps are deliberate random delays, not waits for a condition.
		time.Sleep(r.between(minGap, maxGap))
		injected, done := c.beginFault(f)
		defer done()

		at := now()
		desc, heal := f.Inject(c, r)
		injected()
		time.Sleep(r.between(f.MinDuration, f.MaxDuration))
		heal()

		c.mu.Lock()
		defer c.mu.Unlock()
		c.events = append(c.events, Event{at, now() - at, desc})
	}

	rngs := make([]*Random, len(faults))
	for i := range rngs {
		rngs[i] = newRandom(seed, uint64(i)<<32) // clients use the same seed with small stream numbers
	}

	for end := time.Now().Add(duration); time.Now().Before(end); {
		c.waitUntilHealthy()
		if c.foundConflict() {
			return
		}

		until := time.Now()
		if len(faults) > 1 {
			until = until.Add(min(burstDuration, time.Until(end)))
		}

		var healed atomic.Int32
		var wg sync.WaitGroup
		for i, f := range faults {
			wg.Go(func() {
				inject(f, rngs[i])
				for time.Now().Before(until) {
					inject(f, rngs[i])
				}
				healed.Add(1)
			})
		}
		if wg.Wait(); int(healed.Load()) < len(faults) {
			c.T.Fatal("failed to inject or heal a fault")
		}
	}

	c.waitUntilHealthy()
}

// beginFault blocks until f is allowed to start. The caller must call injected after Inject
// returns, and done after the fault is healed or the round fails.
func (c *Cluster) beginFault(f Fault) (injected, done func()) {
	if f.exclusive {
		c.exclusiveMu.Lock()
		injected = sync.OnceFunc(c.exclusiveMu.Unlock)
		done = injected
	} else {
		c.exclusiveMu.RLock()
		injected = func() {}
		done = c.exclusiveMu.RUnlock
	}
	if f.Sustained {
		return injected, done
	}

	c.addDisruptions(1)
	unlock := done
	return injected, func() {
		c.addDisruptions(-1)
		unlock()
	}
}

// addDisruptions adjusts the count of active non-sustained faults.
func (c *Cluster) addDisruptions(delta int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.disruptions += delta
	c.lastDisruption = time.Now()
}

// timeSinceDisruption returns how long it has been since a non-sustained fault was active.
func (c *Cluster) timeSinceDisruption() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.disruptions > 0 {
		return 0
	}
	return time.Since(c.lastDisruption)
}

// Random is a deterministic source of random choices for one fault.
type Random struct {
	*rand.Rand
	deck  []int
	picks int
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
func (r *Random) between(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(r.Int64N(int64(hi-lo)))
}
