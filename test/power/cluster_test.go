package power

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
)

type node = *harness.Process

// cluster is three nodes, each on a disk of its own, and what their clients were told.
type cluster struct {
	*harness.Cluster
	t     *testing.T
	dice  *rand.Rand
	tally *tally
	// isWorstCase makes each cut lose all that was not synced, at as many nodes as the scene allows.
	// The first cut then finds a missing fsync.
	isWorstCase bool

	started map[node]bool // the nodes that must be running
	clients clients
	// settledTerm is a term after which all three nodes were voters with their present directories.
	// It is the maximum while the members change.
	settledTerm uint64
}

// newCluster prepares a cluster, and starts no node. The nodes take snapshots all the time.
func newCluster(t *testing.T, store string, seed uint64, tally *tally) *cluster {
	c := &cluster{t: t, dice: rand.New(rand.NewPCG(seed, 0)), tally: tally, started: map[node]bool{}, settledTerm: math.MaxUint64}
	c.Cluster = harness.Prepare(t, harness.Options{
		NoLB:    true,
		Faults:  true,
		NewDisk: func(t harness.T) harness.Disk { return powerdisk.New(t) },
		NodeArgs: []string{"--log-store", store, "--snapshot-bytes", "6MiB", "--snapshot-threshold", "100",
			"--snapshot-interval", "100ms", "--trailing-logs", "20"},
	})
	c.connect()
	return c
}

func diskOf(p node) *powerdisk.Disk { return p.Disk.(*powerdisk.Disk) }

// shuffled returns all nodes but those in except, in random order.
func (c *cluster) shuffled(except ...node) []node {
	nodes := slices.DeleteFunc(slices.Clone(c.Nodes), func(p node) bool { return slices.Contains(except, p) })
	c.dice.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	return nodes
}

// victims returns one, two or all nodes.
func (c *cluster) victims() []node {
	if c.isWorstCase {
		return c.shuffled()
	}
	return c.shuffled()[:min(3, 1+c.dice.IntN(4))]
}

// start starts those of the nodes that do not run.
func (c *cluster) start(nodes ...node) {
	for _, p := range nodes {
		if !c.started[p] {
			c.started[p] = true
			p.Start()
		}
	}
}

// wantRunning fails the test if a node has ended by itself.
func (c *cluster) wantRunning(p node) {
	c.t.Helper()
	if !p.Running() {
		lines := strings.Split(strings.TrimSpace(p.RunLog()), "\n")
		c.t.Fatalf("%s has ended by itself: %s", p.Name, lines[len(lines)-1])
	}
}

// await waits until done returns true. It fails at once if a node has ended by itself.
func (c *cluster) await(what string, done func() bool) {
	c.t.Helper()
	isDone := harness.Within(harness.Patience, func() bool {
		for p := range c.started {
			c.wantRunning(p)
		}
		return done()
	})
	if !isDone {
		c.t.Fatalf("waited %v for %s", harness.Patience, what)
	}
}

// report returns what a node reports, or the zero value if it does not respond.
func (c *cluster) report(p node) healthcheck.Report {
	r, _ := c.RoleWithin(p, time.Second)
	return r
}

// roles returns the leader, and the other nodes in random order.
func (c *cluster) roles() (leader node, others []node) {
	c.t.Helper()
	c.await("a leader", func() bool {
		for p := range c.started {
			if c.report(p).Primary {
				leader = p
			}
		}
		return leader != nil
	})
	return leader, c.shuffled(leader)
}

// trapTime limits the wait for a disk to freeze. A cut at another moment is a valid test too.
const trapTime = 3 * time.Second

// freezeAt calls act, and returns once the disk of one of the nodes has frozen, or its program has
// ended. A disk freezes at one of span changes, counted from the first that matches pattern.
func (c *cluster) freezeAt(pattern string, span int, nodes []node, act func()) {
	for _, p := range nodes {
		diskOf(p).FreezeAt(pattern, c.dice.IntN(span))
	}
	act()
	isFrozen := func(p node) bool { return diskOf(p).IsFrozen() }
	isOver := func(p node) bool { return isFrozen(p) || !p.Running() }
	harness.Within(trapTime, func() bool { return slices.ContainsFunc(nodes, isOver) })
	if slices.ContainsFunc(nodes, isFrozen) {
		c.tally.add("stops at a chosen operation", 1)
	}
}

// halt stops the disks of the nodes, and then kills the nodes. It returns their last reports.
func (c *cluster) halt(nodes []node) map[node]healthcheck.Report {
	c.t.Helper()
	for _, p := range nodes {
		if c.started[p] && !diskOf(p).IsFrozen() { // a signal makes a write to a frozen disk fail
			c.wantRunning(p)
		}
		diskOf(p).Freeze()
	}
	reports := make(map[node]healthcheck.Report)
	for _, p := range nodes {
		reports[p], _ = c.RoleWithin(p, 100*time.Millisecond) // a node that is starting does not respond
	}
	for _, p := range nodes {
		p.Signal(syscall.SIGKILL)
	}
	for _, p := range nodes {
		p.Kill()
		delete(c.started, p)
	}
	return reports
}

// kill kills nodes. What they have not synced stays in the page cache, and a later cut can lose it.
func (c *cluster) kill(nodes ...node) {
	c.t.Helper()
	c.halt(nodes)
	for _, p := range nodes {
		diskOf(p).Thaw()
	}
}

// cut cuts the power of nodes, and checks that their disks have their terms and votes.
func (c *cluster) cut(nodes ...node) {
	c.t.Helper()
	reports := c.halt(nodes)
	for _, p := range nodes {
		var loss powerdisk.Loss
		if !c.isWorstCase {
			loss = powerdisk.RandomLoss(c.dice)
		}
		diskOf(p).Cut(loss)
	}
	c.tally.add(cuts, 1)
	c.tally.add(fmt.Sprintf("cuts of %d of 3 nodes", len(nodes)), 1)
	for p, r := range reports {
		if term, _ := votesOf(p); term < r.Term {
			c.t.Fatalf("%s has reported term %d, and its disk has term %d", p.Name, r.Term, term)
		}
		if r.Role == healthcheck.RoleLeader && r.Term > c.settledTerm {
			c.checkElection(r.Term)
		}
	}
}

// checkElection verifies that a majority remembers a vote in a term that had a leader, or a later one.
func (c *cluster) checkElection(term uint64) {
	c.t.Helper()
	voters := 0
	for _, p := range c.Nodes {
		if _, voted := votesOf(p); voted >= term {
			voters++
		}
	}
	if voters < 2 {
		c.t.Fatalf("term %d had a leader, but only %d nodes remember their vote", term, voters)
	}
}

// votesOf returns the term and the term of the last vote in a node's directory, or zeros.
func votesOf(p node) (term, voted uint64) {
	var votes struct{ Term, Vote []byte }
	b, _ := os.ReadFile(filepath.Join(p.Dir, "votes")) // the first start may not have created it yet
	_, text, _ := strings.Cut(string(b), " ")          // after the checksum
	if json.Unmarshal([]byte(text), &votes) != nil {
		return 0, 0
	}
	return binary.BigEndian.Uint64(votes.Term), binary.BigEndian.Uint64(votes.Vote)
}

// cutAndCheck cuts the power of nodes, and checks the cluster. If these are a majority, the first two
// must have all data without the third node.
func (c *cluster) cutAndCheck(nodes ...node) {
	c.t.Helper()
	c.cut(nodes...)
	if len(nodes) >= 2 {
		c.kill(c.shuffled(nodes...)...)
		c.check(nodes[:2]...)
	}
	c.check(c.Nodes...)
}

// empty kills nodes, and removes their data directories for good.
func (c *cluster) empty(nodes ...node) {
	c.settledTerm = math.MaxUint64
	c.kill(nodes...)
	for _, p := range nodes {
		p.SwapData(os.RemoveAll)
		diskOf(p).Sync()
	}
}

// checkAndSettle checks all nodes, and waits until each knows that all are voters.
func (c *cluster) checkAndSettle() {
	c.t.Helper()
	c.check(c.Nodes...)
	var term uint64
	c.await("three voters", func() bool {
		var reports []healthcheck.Report
		for _, p := range c.Nodes {
			reports = append(reports, c.report(p))
		}
		for _, r := range reports {
			term = max(term, r.Term)
			isVoter := func(m healthcheck.Member) bool { return m.Member == r.Member && m.Voter }
			for _, other := range reports {
				if !slices.ContainsFunc(other.Members, isVoter) {
					return false
				}
			}
		}
		return true
	})
	c.settledTerm = term
}
