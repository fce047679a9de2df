package engine_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/certs"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// withCertificates returns the directory with the certificates of n1 to n10, and a function that
// sets a node's.
func withCertificates(t *testing.T) (dir string, tune func(*engine.Config)) {
	t.Helper()
	dir = t.TempDir()
	var hosts []certs.Host
	for i := range 10 {
		hosts = append(hosts, certs.Host{Kind: certs.Node, Name: fmt.Sprint("n", i+1)})
	}
	if _, err := certs.Issue(dir, time.Now(), false, hosts...); err != nil {
		t.Fatal(err)
	}
	return dir, func(cfg *engine.Config) { cfg.Certs = filepath.Join(dir, cfg.ID) }
}

// listen gives a caller a port of its own, which sends to node i.
func (c *cluster) listen(caller engine.Caller, i int) engine.Caller {
	return caller.Listen(c.t, harness.FreePorts(c.t, 1)[0], c.nodes[i])
}

// Each sender gets what the table in the DESIGN.md of package peer says.
func TestRightsAtTheRaftPort(t *testing.T) {
	t.Parallel()
	design, err := os.ReadFile("../consensus/peer/DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	dir, tune := withCertificates(t)
	at := harness.FreePorts(t, 4)
	further := []engine.Member{{ID: "n7", Raft: at[0]}, {ID: "n8", Raft: at[1]}, {ID: "n9", Raft: at[2]}, {ID: "n10", Raft: at[3]}}
	c := startCluster(t, 3, timeouts10s, tune, func(cfg *engine.Config) { cfg.FutureMembers = further })
	l := c.leader()
	leader, member, removed := c.nodes[l], c.others(l)[0], c.others(l)[1]
	left := c.nodes[removed].AsCaller()
	c.stop(removed)
	c.remove(removed, l)
	for _, name := range []string{"n5", "n6", "n7"} {
		if err := leader.AddMember(t.Context(), name); err != nil {
			t.Fatal(err)
		}
	}
	outsider := func(name, cluster, key string) engine.Caller {
		return c.listen(engine.Caller{Cluster: cluster, Key: key, ID: "id-" + name, Name: name, Run: "run", Certs: filepath.Join(dir, name)}, l)
	}
	senders := []engine.Caller{ // in the order of the columns
		outsider("n4", left.Cluster, "guessed"), outsider("n5", "other", "other"), outsider("n6", "", ""), c.listen(left, l), c.nodes[member].AsCaller(),
	}
	if err := leader.RemoveMember(t.Context(), "n10"); err != nil {
		t.Fatal(err)
	}
	atItsName := func(m engine.Member, cluster string) engine.Caller {
		return engine.Caller{Cluster: cluster, Key: cluster, ID: "id-" + m.ID, Name: m.ID, Run: "run", Certs: filepath.Join(dir, m.ID)}.Listen(t, m.Raft, leader)
	}
	growers := []engine.Caller{ // the stranger has the certificate of a name that was even added, but another address
		outsider("n7", "", ""), atItsName(further[1], "other"), atItsName(further[2], ""), atItsName(further[3], ""), c.nodes[member].AsCaller(),
	}
	rows := strings.Split(string(design), "\n| `")[1:]
	if len(rows) == 0 {
		t.Fatal("DESIGN.md has no table")
	}
	for _, row := range rows {
		message, _, _ := strings.Cut(row, "`")
		cells := strings.Split(row, "|")[2:]
		for i, sender := range senders {
			if message == "grow" {
				sender = growers[i]
			}
			want := strings.TrimSpace(cells[i]) == "yes"
			if err := sender.Send(t, leader, message); (err == nil) != want {
				t.Errorf("%q from the sender of column %d: error = %v, want accepted = %t", message, i+1, err, want)
			}
		}
	}
}

// The key that a removed node keeps gives it no rights under another identity, even without TLS.
func TestRemovedNodeCannotPoseAsAnother(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s)
	l := c.leader()
	member, removed := c.others(l)[0], c.others(l)[1]
	left := c.nodes[removed].AsCaller()
	harness.Eventually(t, "the followers to have met", func() error { // only then does member know the name
		if !c.nodes[member].HasMet(left.Name) {
			return errors.New("not yet")
		}
		return nil
	})
	awaitEnd := left.Watch(t, c.nodes[member])
	c.remove(removed, l)
	if err := awaitEnd(); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("a connection of the removed node to a follower stays open")
	}
	c.stop(removed)

	renamed, misnamed := left, left
	renamed.ID = "new"
	renamed.Name = "n7"
	misnamed.ID = c.nodes[member].AsCaller().ID
	for name, caller := range map[string]engine.Caller{"a new id and name": renamed, "a member's id": misnamed, "all that a member shows": c.nodes[member].AsCaller()} {
		if err := c.listen(caller, l).Send(t, c.nodes[l], "change"); err == nil {
			t.Errorf("a change with %s was accepted, want an error", name)
		}
	}
	if err := c.listen(renamed, member).Send(t, c.nodes[member], "R"); err == nil {
		t.Error("a follower accepted raft's messages from a new id and name")
	}

	// A node that has just started knows no leader, and has not applied the removal.
	c.stop(l)
	c.stop(member)
	c.start(member)
	left.ID = "new"
	if err := c.listen(left, member).Send(t, c.nodes[member], "R"); err == nil {
		t.Error("a node without a leader accepted raft's messages from the removed name")
	}
}

// Neither a stranger nor a process with the key changes the addresses of a running member.
func TestAddressesComeFromTheMember(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts2s)
	l := c.leader()
	before := c.nodes[l].LastIndex()
	for _, victim := range []int{l, c.others(l)[0]} {
		stranger := c.nodes[victim].AsCaller()
		stranger.Address = strings.Replace(stranger.Address, c.member(victim).HTTP, "127.0.0.1:1", 1)
		if err := stranger.Send(t, c.nodes[l], "join"); err == nil {
			t.Error("addresses that the member does not state were accepted")
		}
		if err := c.listen(stranger, l).Send(t, c.nodes[l], "join"); err != nil { // the leader decides later
			t.Fatal(err)
		}
	}
	never(t, time.Second, "the members have changed", func() bool { return c.nodes[l].LastIndex() > before })
}

// A node that was away elects a member that has joined meanwhile, although no node that it knows
// can confirm the member.
func TestMemberThatJoinedMeanwhileIsAccepted(t *testing.T) {
	t.Parallel()
	const first, removed, away, joined = 0, 1, 2, 3
	c := newCluster(t, 4)
	for i := range joined {
		c.configs[i].InitialCluster = c.configs[i].InitialCluster[:joined]
		c.start(i)
	}
	c.waitForMember(away, true)
	c.stop(away)
	if err := c.nodes[first].AddMember(t.Context(), "n4"); err != nil {
		t.Fatal(err)
	}
	c.start(joined)
	c.waitForMember(joined, true)
	c.remove(removed, first)
	c.stop(removed)
	c.put(c.leader(), "a", "v")
	c.stop(first)
	c.start(away)
	c.waitForMember(joined, true)
	c.put(c.leader(), "a", "w")
}
