package upstream

import (
	"fmt"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

const (
	trailingLogs = 128
	rpcTimeout   = 10 * time.Second

	// settleTime is longer than raft's longest pause between two attempts to replicate.
	settleTime = 15 * time.Second

	// realTimeLimit is the wall-clock timeout for a scenario. synctest cannot detect a stuck scenario,
	// because raft's timers keep running.
	realTimeLimit = 2 * time.Minute
)

// A cluster is a set of raft nodes in virtual time. Its methods log each step, so that "go test -v"
// shows the schedule.
type cluster struct {
	*network
	t     *testing.T
	nodes map[string]*node

	candidate   atomic.Value // name of the only node whose pre-vote requests are delivered
	interceptor atomic.Pointer[func(message) error]
}

// simulate calls scenario with a new cluster that has no leader yet. members is a space-separated
// list of names. All members are voters, except for one named "learner".
func simulate(t *testing.T, members string, scenario func(*testing.T, *cluster), options ...option) {
	watchdog := time.AfterFunc(realTimeLimit, func() {
		debug.SetTraceback("all")
		panic(fmt.Sprintf("%s did not finish within %v of real time", t.Name(), realTimeLimit))
	})
	defer watchdog.Stop()

	synctest.Test(t, func(t *testing.T) {
		c := &cluster{network: newNetwork(), t: t, nodes: make(map[string]*node)}
		c.intercept(deliver)
		defer c.close()

		var initial raft.Configuration
		for name := range strings.FieldsSeq(members) {
			server := raft.Server{ID: raft.ServerID(name), Address: raft.ServerAddress(name)}
			if name == "learner" {
				server.Suffrage = raft.Nonvoter
			}
			initial.Servers = append(initial.Servers, server)
		}

		for name := range strings.FieldsSeq(members) {
			n := &node{name: name, disk: newDisk(), snapshots: raft.NewInmemSnapshotStore()}
			for _, apply := range options {
				apply(t, n)
			}
			c.must(raft.BootstrapCluster(n.config(), n.disk, n.disk, n.snapshots, nil, initial))
			c.must(n.start(c))
			c.nodes[name] = n
		}

		scenario(t, c)
	})
}

// run is like simulate but runs the scenario as a subtest.
func run(t *testing.T, name, members string, scenario func(*testing.T, *cluster), options ...option) {
	t.Run(name, func(t *testing.T) { simulate(t, members, scenario, options...) })
}

// close stops all nodes, and prints their logs if the test has failed.
func (c *cluster) close() {
	c.releaseAll()
	for name, n := range c.nodes {
		n.disk.logWrites.unblock()
		n.disk.termWrites.unblock()
		n.state.snapshotWrites.unblock()
		n.stop()
		if c.t.Failed() {
			c.t.Logf("log of %s:\n%s", name, &n.log)
		}
	}
	time.Sleep(time.Minute) // let the remaining timers expire
}

func (c *cluster) start(name string) {
	c.t.Helper()
	c.t.Logf("%s starts", name)
	c.must(c.nodes[name].start(c))
}

func (c *cluster) crash(name string) {
	c.t.Helper()
	c.t.Logf("%s crashes", name)
	c.nodes[name].stop()
}

func (c *cluster) restart(name string) {
	c.t.Helper()
	c.crash(name)
	c.start(name)
}

// partition disconnects a node from the given peers until heal is called.
func (c *cluster) partition(name string, peers ...string) {
	c.t.Helper()
	c.t.Logf("%s is cut off from %s", name, strings.Join(peers, ", "))
	for _, peer := range peers {
		c.disconnect(route{name, peer})
		c.disconnect(route{peer, name})
	}
}

func (c *cluster) heal() {
	c.t.Helper()
	c.t.Log("the network heals")
	c.reconnectAll()
}

// intercept passes every vote request, snapshot and unpipelined append to f instead of sending it.
func (c *cluster) intercept(f func(message) error) { c.interceptor.Store(&f) }

// allowPreVotes delivers the named node's pre-vote requests and drops all others, which lets a test
// choose who calls the next election.
func (c *cluster) allowPreVotes(name string) { c.candidate.Store(name) }

// elect waits for the named node to win an election.
func (c *cluster) elect(name string) {
	c.t.Helper()
	c.allowPreVotes(name)
	c.waitUntil(name+" is the leader", func() bool { return c.nodes[name].State() == raft.Leader })
	c.allowPreVotes("")
}

// transfer starts a leadership transfer, and returns as soon as the target has become a candidate.
func (c *cluster) transfer(from, to string) {
	c.t.Helper()
	c.t.Logf("%s starts a leadership transfer to %s", from, to)
	c.nodes[from].LeadershipTransferToServer(raft.ServerID(to), raft.ServerAddress(to))
	c.waitUntil(to+" is a candidate", func() bool { return c.nodes[to].State() == raft.Candidate })
}

// write returns once the leader has acknowledged the command.
func (c *cluster) write(leader, command string) {
	c.t.Helper()
	c.must(c.nodes[leader].Apply([]byte(command), 0).Error())
	c.t.Logf("%s acknowledges %s", leader, command)
}

// wantWriteFails checks that the node does not acknowledge the command.
func (c *cluster) wantWriteFails(name, command string) {
	c.t.Helper()
	err := c.nodes[name].Apply([]byte(command), 0).Error()
	if err == nil {
		c.t.Fatalf("%s acknowledged %s, want an error", name, command)
	}
	c.t.Logf("%s fails to write %s: %v", name, command, err)
}

// compact writes enough keys to push all earlier entries out of the leader's log, and takes a
// snapshot.
func (c *cluster) compact(leader string) {
	c.t.Helper()
	n := c.nodes[leader]
	for i := range trailingLogs + 10 {
		c.must(n.Apply(fmt.Appendf(nil, "filler%d=x", i), 0).Error())
	}

	c.must(n.Snapshot().Error())
	c.t.Logf("%s takes a snapshot and compacts its log", leader)
}

// waitUntil polls cond for up to a minute, often enough to return before the next message arrives.
func (c *cluster) waitUntil(what string, cond func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(latency / 2) {
		synctest.Wait()
		if cond() {
			c.t.Log(what)
			return
		}
	}
	c.t.Fatalf("timed out waiting until %s", what)
}

// wantValue checks the value of key in the state machine of each named node.
func (c *cluster) wantValue(key, want string, names ...string) {
	c.t.Helper()
	for _, name := range names {
		got := c.nodes[name].state.get(key)
		if got != want {
			c.t.Errorf("%s on %s = %q, want %q", key, name, got, want)
			continue
		}
		c.t.Logf("%s on %s = %q", key, name, got)
	}
}

// must fails the test immediately if err is not nil.
func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}
