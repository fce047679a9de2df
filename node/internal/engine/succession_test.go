package engine_test

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/recovery"
	"github.com/dengine/dengine/test/harness"
)

// A backup is restored for a test, on a node whose settings list the members of the running
// cluster. This does not affect the cluster, even if its nodes restart meanwhile.
func TestBackupTriedBesideTheCluster(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	c.put(l, "a", "before")
	backup := c.backup(l)
	trial := newCluster(t, 1, timeouts10s)
	trial.configs[0].ID, trial.configs[0].InitialCluster[0].ID = "n9", "n9"
	trial.configs[0].InitialCluster = append(trial.configs[0].InitialCluster, c.configs[0].InitialCluster...)
	if _, err := recovery.Restore(trial.configs[0], bytes.NewReader(backup), quiet(t)); err != nil {
		t.Fatal(err)
	}
	trial.start(0)
	trial.waitForMember(0, true)
	for i := range c.nodes {
		c.stop(i)
		c.start(i)
		c.put(c.leader(), "a", "after")
	}
	for i := range c.nodes {
		if r := c.role(i, ""); r.SucceededBy != "" {
			t.Errorf("role beside a trial restore: got %+v, want no successor", r)
		}
	}
	if a := trial.do("GET", trial.api(0, "/kv/a"), ""); a.body != `{"value":"before"}` {
		t.Errorf("GET at the trial cluster: got %+v, want the value \"before\"", a)
	}

	// With the name of a member, the restored node would replace the cluster.
	member := newCluster(t, 1, timeouts10s)
	member.configs[0].InitialCluster = append(member.configs[0].InitialCluster, c.configs[0].InitialCluster[1:]...)
	if _, err := recovery.Restore(member.configs[0], bytes.NewReader(backup), quiet(t)); !errors.Is(err, recovery.ErrMemberAnswers) || !strings.Contains(err.Error(), "Stop the old nodes first") {
		t.Errorf("Restore beside the running cluster: got %v, want ErrMemberAnswers that says to stop the old nodes", err)
	}
}

// A restore finds the running members also with TLS, and if the node is no founder.
func TestRestoreBesideMembersWithTLS(t *testing.T) {
	t.Parallel()
	_, tune := withCertificates(t)
	c := startCluster(t, 4, threeFounders, timeouts10s, tune)
	c.waitForMember(3, true)
	backup := c.backup(c.leader())
	cfg := c.configs[3]
	cfg.DataDir = t.TempDir()
	c.stop(3)
	if _, err := recovery.Restore(cfg, bytes.NewReader(backup), quiet(t)); !errors.Is(err, recovery.ErrMemberAnswers) {
		t.Errorf("Restore = %v, want ErrMemberAnswers", err)
	}
}

// With StateExisting, nodes found no cluster, so no data is lost if their disks are missing at a start.
func TestExistingClusterIsNotFoundedAnew(t *testing.T) {
	t.Parallel()
	existing := func(cfg *engine.Config) { cfg.InitialClusterState = engine.StateExisting }
	c := startCluster(t, 3, timeouts10s)
	c.put(c.leader(), "a", "v")
	for i := range c.nodes {
		existing(&c.configs[i])
		c.stop(i)
		rename(t, c.configs[i].DataDir, c.configs[i].DataDir+".disk")
	}
	c.startTogether(0, 1, 2)
	for i := range c.nodes {
		c.waitForReason(i, "waiting for a node that has data")
		c.wipe(i)
		rename(t, c.configs[i].DataDir+".disk", c.configs[i].DataDir)
	}
	c.startTogether(0, 1, 2)
	harness.Eventually(t, "the old data", func() error {
		if a := c.do("GET", c.api(0, "/kv/a"), ""); a.body != `{"value":"v"}` {
			return errors.New(a.body)
		}
		return nil
	})
}

// A new node replaces a member that is down only if it has an address that the cluster knows for
// this member.
func TestOtherHostCannotReplaceAMember(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	down := c.others(l)[0]
	c.stop(down)
	stranger := newCluster(t, 1, timeouts10s)
	cfg := &stranger.configs[0]
	cfg.ID, cfg.InitialCluster[0].ID = c.configs[down].ID, c.configs[down].ID
	for _, i := range c.others(down) {
		cfg.InitialCluster = append(cfg.InitialCluster, c.member(i))
	}
	stranger.start(0)
	stranger.waitForReason(0, "does not let it in", "is a member already", "remove "+cfg.ID)
	if r := c.role(l, ""); len(r.Members) != 3 {
		t.Errorf("role of the leader: got %+v, want 3 members", r)
	}
}

// Any program can ask to join. The leader connects only to addresses that it knows for the name, so
// that many such requests do not keep its port busy.
func TestJoinFromAnUnknownAddress(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, timeouts10s)
	l := c.leader()
	claimed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer claimed.Close()
	conn, err := net.Dial("tcp", c.configs[l].RaftListen)
	if err != nil {
		t.Fatal(err)
	}
	i, err := peer.InquireOver(t.Context(), conn, peer.Inquiry{Join: fmt.Sprintf("new %s %s - -", c.configs[c.others(l)[0]].ID, claimed.Addr())}, harness.Patience)
	if err != nil || !i.Leads || !strings.Contains(i.Refused, "is a member already") {
		t.Errorf("got %+v and error %v, want the leader to refuse a name that is a member already", i, err)
	}
	if err := claimed.(*net.TCPListener).SetDeadline(time.Now().Add(50 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	if _, err := claimed.Accept(); err == nil {
		t.Error("the leader has connected to the address")
	}
}
