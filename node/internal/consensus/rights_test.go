package consensus_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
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
func (c *cluster) listen(caller consensus.Caller, i int) consensus.Caller {
	return caller.Listen(c.T, harness.FreePorts(c.T, 1)[0], c.Nodes[i].Group)
}

// Each sender gets what the table in the DESIGN.md of package peer says.
func TestRightsAtTheRaftPort(t *testing.T) {
	t.Parallel()
	design, err := os.ReadFile("internal/peer/DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	dir, tune := withCertificates(t)
	at := harness.FreePorts(t, 4)
	further := []consensus.Member{{ID: "n7", Raft: at[0]}, {ID: "n8", Raft: at[1]}, {ID: "n9", Raft: at[2]}, {ID: "n10", Raft: at[3]}}
	c := startCluster(t, 3, clustertest.Timeouts10s, tune, func(cfg *engine.Config) { cfg.FutureMembers = further })
	l := c.Leader()
	leader, member, removed := c.Nodes[l], c.Others(l)[0], c.Others(l)[1]
	left := c.Nodes[removed].Group.AsCaller()
	left.Certs = c.Configs[removed].Certs
	c.Stop(removed)
	c.remove(removed, l)
	for _, name := range []string{"n5", "n6", "n7"} {
		if err := leader.Group.AddMember(t.Context(), name); err != nil {
			t.Fatal(err)
		}
	}
	outsider := func(name, cluster, key string) consensus.Caller {
		return c.listen(consensus.Caller{Cluster: cluster, Key: key, ID: "id-" + name, Name: name, Incarnation: "i", Certs: filepath.Join(dir, name)}, l)
	}
	senders := []consensus.Caller{ // in the order of the columns
		outsider("n4", left.Cluster, "guessed"), outsider("n5", "other", "other"), outsider("n6", "", ""), c.listen(left, l), c.Nodes[member].Group.AsCaller(),
	}
	if err := leader.Group.RemoveMember(t.Context(), "n10"); err != nil {
		t.Fatal(err)
	}
	atItsName := func(m consensus.Member, cluster string) consensus.Caller {
		return consensus.Caller{Cluster: cluster, Key: cluster, ID: "id-" + m.ID, Name: m.ID, Incarnation: "i", Certs: filepath.Join(dir, m.ID)}.Listen(t, m.Raft, leader.Group)
	}
	growers := []consensus.Caller{ // the stranger has the certificate of a name that was even added, but another address
		outsider("n7", "", ""), atItsName(further[1], "other"), atItsName(further[2], ""), atItsName(further[3], ""), c.Nodes[member].Group.AsCaller(),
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
			if err := sender.Send(t, leader.Group, message); (err == nil) != want {
				t.Errorf("%q from the sender of column %d: error = %v, want accepted = %t", message, i+1, err, want)
			}
		}
	}
}

// The key that a removed node keeps gives it no rights under another identity, even without TLS.
func TestRemovedNodeCannotPoseAsAnother(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts2s)
	l := c.Leader()
	member, removed := c.Others(l)[0], c.Others(l)[1]
	left := c.Nodes[removed].Group.AsCaller()
	harness.Eventually(t, "the followers to have met", func() error { // only then does member know the name
		if !c.Nodes[member].Group.HasMet(left.Name) {
			return errors.New("not yet")
		}
		return nil
	})
	awaitEnd := left.DialLiveness(t, c.Nodes[member].Group)
	c.remove(removed, l)
	if err := awaitEnd(); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("a connection of the removed node to a follower stays open")
	}
	c.Stop(removed)

	renamed, misnamed := left, left
	renamed.ID = "new"
	renamed.Name = "n7"
	misnamed.ID = c.Nodes[member].Group.AsCaller().ID
	for name, caller := range map[string]consensus.Caller{"a new id and name": renamed, "a member's id": misnamed, "all that a member shows": c.Nodes[member].Group.AsCaller()} {
		if err := c.listen(caller, l).Send(t, c.Nodes[l].Group, "change"); err == nil {
			t.Errorf("a change with %s was accepted, want an error", name)
		}
	}
	if err := c.listen(renamed, member).Send(t, c.Nodes[member].Group, "R"); err == nil {
		t.Error("a follower accepted raft's messages from a new id and name")
	}

	// A node that has just started knows no leader, and has not applied the removal.
	c.Stop(l)
	c.Stop(member)
	c.Start(member)
	left.ID = "new"
	if err := c.listen(left, member).Send(t, c.Nodes[member].Group, "R"); err == nil {
		t.Error("a node without a leader accepted raft's messages from the removed name")
	}
}

// Neither a stranger nor a process with the key changes the addresses of a running member.
func TestAddressesComeFromTheMember(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts2s)
	l := c.Leader()
	before := c.Nodes[l].Group.LastIndex()
	for _, victim := range []int{l, c.Others(l)[0]} {
		stranger := c.Nodes[victim].Group.AsCaller()
		stranger.Address = strings.Replace(stranger.Address, c.Member(victim).HTTP, "127.0.0.1:1", 1)
		if err := stranger.Send(t, c.Nodes[l].Group, "join"); err == nil {
			t.Error("addresses that the member does not state were accepted")
		}
		if err := c.listen(stranger, l).Send(t, c.Nodes[l].Group, "join"); err != nil { // the leader decides later
			t.Fatal(err)
		}
	}
	clustertest.Never(t, time.Second, "the members have changed", func() bool { return c.Nodes[l].Group.LastIndex() > before })
}

// A node that was away elects a member that has joined meanwhile, although no node that it knows
// can confirm the member.
func TestMemberThatJoinedMeanwhileIsAccepted(t *testing.T) {
	t.Parallel()
	const first, removed, away, joined = 0, 1, 2, 3
	c := newCluster(t, 4)
	for i := range joined {
		c.Configs[i].InitialCluster = c.Configs[i].InitialCluster[:joined]
		c.Start(i)
	}
	c.waitForMember(away, true)
	c.Stop(away)
	if err := c.Nodes[first].Group.AddMember(t.Context(), "n4"); err != nil {
		t.Fatal(err)
	}
	c.Start(joined)
	c.waitForMember(joined, true)
	c.remove(removed, first)
	c.Stop(removed)
	c.Put(c.Leader(), "a", "v")
	c.Stop(first)
	c.Start(away)
	c.waitForMember(joined, true)
	c.Put(c.Leader(), "a", "w")
}
