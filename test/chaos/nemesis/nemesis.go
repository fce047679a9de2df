// Package nemesis causes random faults in a running cluster. It kills and stops nodes, cuts and delays connections,
// makes disks fail, damages data directories, sets clocks, and changes the members. Every fault is removed in the end.
// A problem that no fault explains is a finding. Other packages check what clients see.
//
// To add a fault, add a line to Faults, and a Strike function beside similar ones.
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

// Fault is a kind of fault.
type Fault struct {
	Name        string
	What        string        // description for people
	Members     bool          // it changes the members, their directories or their addresses
	Lasting     bool          // it makes all nodes slow until they have taken writes
	Snapshots   bool          // it makes a follower install a snapshot
	startsAlone bool          // no other fault is active during Strike; others may begin before heal
	Least, Most time.Duration // range of the time between Strike and heal
	guests      bool          // it needs guests
	Power       bool          // it needs disks whose power can be cut, and thus FUSE
	// Strike causes the fault, even if others are active, and describes it. heal removes this fault and no other.
	Strike func(*Cluster, *Random) (what string, heal func())
}

const ms = time.Millisecond

// Faults returns all faults.
func Faults() []Fault {
	return []Fault{
		{Name: "kill", What: "SIGKILL of the leader, every other time after 150 ms in which its responses were lost", Least: 100 * ms, Most: 1500 * ms, Strike: kill},
		{Name: "kill-any", What: "SIGKILL of any node", Least: 100 * ms, Most: 1500 * ms, Strike: killAny},
		{Name: "kill-minority", What: "SIGKILL of as many nodes as may fail, at once", Least: 100 * ms, Most: 1500 * ms, Strike: killMinority},
		{Name: "kill-all", What: "SIGKILL of every node, at once", Least: 100 * ms, Most: 1500 * ms, Strike: killAll},
		{Name: "power", Power: true, What: "a power cut of one node, two or all: their disks lose or tear what was not synced", Least: 100 * ms, Most: 1500 * ms, Strike: cutPower},
		{Name: "pause", What: "SIGSTOP of a node for 0.5 to 5 s", Least: 500 * ms, Most: 5000 * ms, Strike: pause},
		{Name: "restart", What: "SIGTERM and start of every node, one after the other", Least: 10 * ms, Most: 100 * ms, Strike: restart},
		{Name: "leader-back", What: "the leader killed and started at once, while as many others as may fail are away", Least: 1000 * ms, Most: 3000 * ms, Strike: restartLeader},
		{Name: "behind", Snapshots: true, What: "a follower kept down until it needs a snapshot", Least: 10 * ms, Most: 500 * ms, Strike: behind},
		{Name: "transfer", What: "leadership transferred to itself, to any node, or to one that is down, stopped or behind", Least: 10 * ms, Most: 1000 * ms, Strike: transfer},
		{Name: "two-way", What: "a node cut off from all others, or from the nodes; of five, also two of them together", Least: 500 * ms, Most: 3000 * ms, Strike: cutTwoWay},
		{Name: "one-way", What: "data that a node sends is lost, while it still receives, or the reverse", Least: 500 * ms, Most: 3000 * ms, Strike: cutOneWay},
		{Name: "no-dial", What: "a follower that cannot connect to the leader, which connects to it", Least: 500 * ms, Most: 3000 * ms, Strike: blockDials},
		{Name: "leader-alone", What: "the leader cut off from the other nodes, but not from clients", Least: 500 * ms, Most: 3000 * ms, Strike: cutLeader},
		{Name: "ring", What: "each node has connections to two neighbours only; of three nodes, to one or two", Least: 500 * ms, Most: 3000 * ms, Strike: cutRing},
		{Name: "lb-cut", What: "the balancer cut off from some nodes", Least: 500 * ms, Most: 3000 * ms, Strike: cutBalancer},
		{Name: "slow", What: "delayed connections of a node, or of all nodes", Least: 1000 * ms, Most: 4000 * ms, Strike: slow},
		{Name: "lossy", What: "connections of a node, or of all nodes, that sometimes stall or break", Least: 1000 * ms, Most: 4000 * ms, Strike: lossy},
		{Name: "reset", What: "all connections of a follower reset several times a second", Least: 1000 * ms, Most: 3000 * ms, Strike: reset},
		{Name: "disk-slow", What: "each write to a log takes up to 100 ms longer", Least: 1000 * ms, Most: 4000 * ms, Strike: diskSlow},
		{Name: "disk-hang", What: "writes to a log hang for 0.5 to 4 s", Least: 500 * ms, Most: 4000 * ms, Strike: diskHang},
		{Name: "disk-error", What: "writes to a log fail: the node exits", Least: 100 * ms, Most: 1500 * ms, Strike: diskFails("error")},
		{Name: "disk-full", What: "writes to a log fail because the disk is full: the node exits", Least: 100 * ms, Most: 1500 * ms, Strike: diskFails("enospc")},
		{Name: "slow-disks", Lasting: true, What: "each write to any log takes 0.3 to 2 s, and writes must go on", Least: 2000 * ms, Most: 5000 * ms, Strike: lasting(slowDisks)},
		{Name: "slow-links", Lasting: true, What: "all round trips take 200 to 600 ms, and writes must go on", Least: 2000 * ms, Most: 5000 * ms, Strike: lasting(slowLinks)},
		{Name: "slow-cpu", Lasting: true, What: "all nodes run for 5 to 20 % of the time, and writes must go on", Least: 2000 * ms, Most: 5000 * ms, Strike: lasting(slowProcessors)},
		{Name: "corrupt", What: "a node started with a truncated file or a flipped bit, which is repaired afterwards", Least: 10 * ms, Most: 100 * ms, Strike: corrupt},
		{Name: "old-copy", What: "a node started with a copy of its directory from before its last run, which it must detect", Least: 10 * ms, Most: 100 * ms, Strike: oldCopy},
		{Name: "clock", What: "wall clocks that jump by up to a year, at one node or at all", Least: 500 * ms, Most: 3000 * ms, Strike: clockJump},
		{Name: "grow", Members: true, What: "one or two members added and removed again", Least: 100 * ms, Most: 3000 * ms, guests: true, Strike: grow},
		{Name: "remove", Members: true, What: "a member removed while it runs, emptied and added again", Least: 100 * ms, Most: 2000 * ms, Strike: losing(remove)},
		{Name: "empty", Members: true, What: "as many data directories emptied as may be lost: the nodes rejoin by themselves", Least: 10 * ms, Most: 1000 * ms, Strike: losing(empty)},
		{Name: "put-back", Members: true, What: "a node that rejoined with an empty directory gets its old directory back for a while", Least: 500 * ms, Most: 3000 * ms, Strike: losing(putBack)},
		{Name: "recover", Members: true, startsAlone: true, What: "all nodes killed and the newest one recovered, while the others return with their old data", Least: 500 * ms, Most: 3000 * ms, Strike: losing(recoverOne)},
		{Name: "copy", Members: true, What: "a copy of a member's directory opened elsewhere, beside the member", Least: 500 * ms, Most: 6000 * ms, guests: true, Strike: openCopy},
		{Name: "move", Members: true, What: "a member at another address, of which only its own settings know", Least: 10 * ms, Most: 1000 * ms, guests: true, Strike: relocate},
		{Name: "stranger", Members: true, What: "a node of another cluster at a member's address, with the member's name and data of its own", Least: 500 * ms, Most: 4000 * ms, guests: true, Strike: stranger},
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

// Options returns the options of a cluster in which the faults can be caused.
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

// Event is a fault that was caused.
type Event struct {
	At   time.Duration `json:"at_ns"`
	For  time.Duration `json:"for_ns"` // time until the fault was removed; the cluster may have needed longer to recover
	What string        `json:"what"`
}

const (
	// leastRest and mostRest limit the pause between two faults.
	leastRest, mostRest = 100 * ms, 700 * ms
	// bout is the time for which several faults go on before the cluster must be complete again.
	bout = 10 * time.Second
)

// Attack causes faults for the duration lasts. now returns the time for their Events. A single fault always starts in a
// complete cluster. Several faults are caused independently, so that they overlap by chance, and every few seconds the
// cluster must become complete. In the end, it is complete.
func (c *Cluster) Attack(faults []Fault, lasts time.Duration, seed uint64, now func() time.Duration) {
	c.T.Helper()
	strike := func(f Fault, r *Random) {
		time.Sleep(r.between(leastRest, mostRest)) // a pause of random length, as below: there is no condition to wait for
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
		chances[i] = newRandom(seed, uint64(i)<<32) // the random numbers of clients use the same seed with small second values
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
			c.T.Fatal("a fault could not be caused or removed")
		}
	}
	c.awaitComplete()
}

// admit blocks until a fault may begin. The caller calls struck after Strike, and ended after heal, or if the round
// has failed.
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

// countDisturbance counts the beginning or the end of a fault that is not Lasting.
func (c *Cluster) countDisturbance(change int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.disturbances += change
	c.disturbedAt = time.Now()
}

// undisturbedFor returns for how long only Lasting faults have been active.
func (c *Cluster) undisturbedFor() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.disturbances > 0 {
		return 0
	}
	return time.Since(c.disturbedAt)
}

// Random has the random choices for one fault. They depend only on the seed.
type Random struct {
	*rand.Rand
	deck []int
	turn int
}

func newRandom(seed, n uint64) *Random { return &Random{Rand: rand.New(rand.NewPCG(seed, n))} }

// deal returns one of n choices. It returns all of them before it repeats one.
func (r *Random) deal(n int) int {
	if len(r.deck) == 0 {
		r.deck = r.Perm(n)
	}
	card := r.deck[0]
	r.deck = r.deck[1:]
	return card
}

// between returns a random duration.
func (r *Random) between(least, most time.Duration) time.Duration {
	return least + time.Duration(r.Int64N(int64(most-least)))
}
