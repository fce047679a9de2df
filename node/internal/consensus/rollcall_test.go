package consensus_test

import (
	"fmt"
	"testing"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/test/harness"
)

// membersAt lists the members at a node's data directory or health address.
func membersAt(t *testing.T, at string) (m healthcheck.Membership) {
	t.Helper()
	failOn(t, admin.NewClient(at, nil).Members(t.Context(), &m))
	return m
}

func countCaughtUp(m healthcheck.Membership) (n int) {
	for _, member := range m.Members {
		if member.CaughtUp != nil && *member.CaughtUp {
			n++
		}
	}
	return n
}

// With these timeouts, the leader's record of its followers' last responses would outlast the test.
func TestMemberListDoesNotCountNodeThatJustStopped(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	leader := c.Leader()
	ports := []string{c.Configs[leader].DataDir, c.Member(leader).Health}
	harness.Eventually(t, "all members to catch up", func() error {
		if n := countCaughtUp(membersAt(t, ports[0])); n != 3 {
			return fmt.Errorf("%d have", n)
		}
		return nil
	})

	c.Stop(c.Others(leader)[0])

	for _, at := range ports {
		if n := countCaughtUp(membersAt(t, at)); n > 2 {
			t.Errorf("%s says that %d members have caught up, but only 2 are running", at, n)
		}
	}
}

func TestMemberListDoesNotNameLeaderThatWasJustCutOff(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, clustertest.Timeouts10s)
	network := c.addRelays()
	c.startBehindRelays(network)
	leader := c.Settle()
	follower := c.Others(leader)[0]
	at := c.Configs[follower].DataDir
	harness.Until(t, "the follower names the leader", func() bool { return membersAt(t, at).Leader.ID != "" })

	defer network.Sever(responseLink(follower, leader))()

	if got := membersAt(t, at).Leader.ID; got != "" {
		t.Errorf("leader = %s, want none", got)
	}
}
