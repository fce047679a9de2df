package sim

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/consensus/internal/election"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/reconfig"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/google/go-cmp/cmp"
)

// Every node can list the members, but only the leader reports which ones have caught up.
func TestEveryNodeListsAllMembers(t *testing.T) {
	t.Parallel()
	withHealthPorts := func(cfg *engine.Config) {
		for i := range cfg.InitialCluster {
			cfg.InitialCluster[i].Health = hostAddr(i, 7081)
		}
	}

	simulate(t, options{tune: withHealthPorts}, func(c *cluster) {
		leader := c.leader()
		for _, i := range c.initialMembers() {
			list := c.node(i).Group.Members()
			if list.Node != nodeName(i) {
				c.t.Errorf("the member list says that it came from node %s, want %s", list.Node, nodeName(i))
			}
			if list.Leader.ID != nodeName(leader) {
				c.t.Errorf("%s lists %s as the leader, want %s", nodeName(i), list.Leader.ID, nodeName(leader))
			}
			if len(list.Members) != 3 {
				c.t.Fatalf("%s lists %d members, want 3: %+v", nodeName(i), len(list.Members), list.Members)
			}

			for j, m := range list.Members {
				got := consensus.Member{Name: m.ID, Raft: m.Raft, HTTP: m.HTTP, Health: m.Health}
				if diff := cmp.Diff(c.hosts[j].config.InitialCluster[j], got); diff != "" {
					c.t.Errorf("member listed by %s (-want +got):\n%s", nodeName(i), diff)
				}
				if !m.Voter {
					c.t.Errorf("%s lists %s as a learner, want a voter", nodeName(i), m.ID)
				}
				if i == leader && (m.CaughtUp == nil || !*m.CaughtUp) {
					c.t.Errorf("the leader does not report that %s has caught up", m.ID)
				}
				if i != leader && m.CaughtUp != nil {
					c.t.Errorf("follower %s reports whether %s has caught up, which only the leader should do", nodeName(i), m.ID)
				}
			}
		}
	})
}

// Changes that are invalid or would leave the cluster without a majority are rejected, with the
// same error on every node.
func TestInvalidMembershipChangesAreRejected(t *testing.T) {
	t.Parallel()
	run(t, "three nodes", options{}, func(c *cluster) {
		leader := c.leader()
		follower := c.followers()[0]
		down := c.followers()[1]
		c.kill(down)
		for _, tc := range []struct {
			change     func(*consensus.Group, context.Context, string) error
			id         string
			want       error
			code, text string
		}{
			{(*consensus.Group).RemoveMember, "n9", membership.ErrNotMember, "not_a_member", "n9"},
			{(*consensus.Group).TransferLeadership, "n9", membership.ErrNotMember, "not_a_member", "n9"},
			{(*consensus.Group).RemoveMember, "n 9", engine.ErrBadInput, "bad_request", "letters"},
			{(*consensus.Group).RemoveMember, nodeName(follower), membership.ErrNoMajority, "no_majority", nodeName(down)},
			{(*consensus.Group).RemoveMember, nodeName(leader), membership.ErrNoMajority, "no_majority", nodeName(down)},
			{(*consensus.Group).AddMember, nodeName(follower), reconfig.ErrAlreadyMember, "is_member", nodeName(follower)},
		} {
			leaderErr := tc.change(c.node(leader).Group, c.changeContext(), tc.id)
			c.wantError(leaderErr, tc.want, tc.text)
			followerErr := tc.change(c.node(follower).Group, c.changeContext(), tc.id)
			c.wantError(followerErr, tc.want, tc.text)

			if fmt.Sprint(leaderErr) != fmt.Sprint(followerErr) {
				c.t.Errorf("leader returned %q but follower returned %q, want identical errors", leaderErr, followerErr)
			}
			if code := reconfig.ChangeCode(followerErr); code != tc.code {
				c.t.Errorf("API error code for %q = %s, want %s", followerErr, code, tc.code)
			}
		}

		// Removing the dead node is allowed, since both remaining voters are up.
		c.must(c.node(follower).Group.RemoveMember(c.changeContext(), nodeName(down)))
	})
	run(t, "one node", options{nodes: 1}, func(c *cluster) {
		c.wantError(c.node(0).Group.RemoveMember(c.changeContext(), "n1"), membership.ErrLastVoter)
	})
}

// MayJoin lists the names allowed by the config or by AddMember, excluding current and removed
// members.
func TestMemberListShowsWhichNodesMayJoin(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.node(c.leader()).Group
		want := func(names ...string) {
			c.t.Helper()
			if got := leader.Members().MayJoin; !slices.Equal(got, names) {
				c.t.Errorf("nodes allowed to join = %q, want %q", got, names)
			}
		}

		want("n4")
		c.must(leader.AddMember(c.changeContext(), "n9"))
		want("n4", "n9")
		c.must(leader.RemoveMember(c.changeContext(), "n4"))
		want("n9")
	})
}

// A removed name cannot rejoin until it is explicitly added again, even if it appears in the
// config.
func TestRemovedNodeCannotRejoinUntilAddedAgain(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		removed := c.leader() // has to transfer leadership before it is removed
		other := c.node(c.followers()[0])
		c.must(other.Group.RemoveMember(c.changeContext(), nodeName(removed)))
		c.wipe(removed)

		c.must(other.Group.AddMember(c.changeContext(), nodeName(removed)))
		c.must(other.Group.RemoveMember(c.changeContext(), nodeName(removed))) // before the node has joined
		c.start(removed)
		c.awaitReason(discoveryInterval, removed, "has not been added")

		c.must(other.Group.AddMember(c.changeContext(), nodeName(removed)))
		c.awaitVoter(joinLimit, removed)
		c.awaitEqualStates(applyLimit)
	})
}

func TestNodeCanRemoveItself(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"follower", "leader"} {
		run(t, role, options{}, func(c *cluster) {
			host := c.leader()
			if role == "follower" {
				host = c.followers()[0]
			}

			c.must(c.node(host).Group.RemoveMember(c.changeContext(), nodeName(host)))
			c.awaitReason(discoveryInterval+2*checkInterval, host, "removed from the cluster")
		})
	}
}

// A removed node should report its removal, even if it was down at the time, and must not disrupt
// the cluster.
func TestRemovedNodeReportsItsRemoval(t *testing.T) {
	t.Parallel()
	for _, down := range []bool{false, true} {
		run(t, fmt.Sprint("down=", down), options{}, func(c *cluster) {
			ctx := context.Background()
			leader := c.leader()
			removed := c.followers()[0]
			term := c.term()

			if down {
				c.kill(removed)
			}
			c.must(c.node(leader).Group.RemoveMember(c.changeContext(), nodeName(removed)))
			if down {
				c.start(removed)
			}

			c.awaitReason(discoveryInterval+2*checkInterval, removed, "removed from the cluster", "add "+nodeName(removed))
			n := c.node(removed)
			report := n.Group.Report()
			if report.Role != healthcheck.RoleStopped {
				c.t.Errorf("removed node's role = %s, want %s", report.Role, healthcheck.RoleStopped)
			}
			if report.Ready {
				c.t.Error("the removed node is still ready")
			}

			_, err := n.Get(ctx, []byte("a"), engine.ReadOptions{})
			c.wantError(err, consensus.ErrOutOfService, "it was removed from the cluster")
			_, err = n.Do(ctx, engine.Write{Key: []byte("a")})
			c.wantError(err, consensus.ErrOutOfService, "it was removed from the cluster")

			c.mustNotHappen("the leader or term changed after the removal", func() bool {
				r := c.node(leader).Group.Report()
				return r.Term != term || !r.Primary
			})
		})
	}
}

// While a wiped node is rejoining, the old and new members share a name, and the new one remains a
// learner until it catches up. Removing the name should remove both.
func TestRemovingMemberAlsoRemovesItsPendingReplacement(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		leader := c.leader()
		wiped := c.followers()[0]
		c.wipe(wiped)
		c.start(wiped)
		c.hosts[wiped].diskHung.Store(true)

		isBeingReplaced := func() bool {
			m, ok := c.findMember(leader, nodeName(wiped))
			return ok && !m.Voter && c.node(leader).Status().Voters == 3
		}
		c.await(joinLimit, "the wiped node to join as a learner", isBeingReplaced)
		c.mustNotHappen("a learner without data replaced the voter", func() bool { return !isBeingReplaced() })

		c.must(c.node(leader).Group.RemoveMember(c.changeContext(), nodeName(wiped)))
		status := c.node(leader).Status()
		if len(status.Members) != 2 {
			c.t.Errorf("after the removal, the cluster has %d members, want 2: %+v", len(status.Members), status.Members)
		}
		if status.Voters != 2 {
			c.t.Errorf("after the removal, the cluster has %d voters, want 2", status.Voters)
		}
	})
}

// A node with Config.Learner set is never promoted, so the leader should stop sending progress
// queries.
func TestPermanentLearnerIsNotPromoted(t *testing.T) {
	t.Parallel()
	simulate(t, options{tune: func(cfg *engine.Config) { cfg.Learner = true }}, func(c *cluster) {
		leader := c.leader()
		learner := c.followers()[0]
		var queries atomic.Int32
		c.setTap(func(r route, data []byte) {
			if r.from == leader && bytes.Contains(data, []byte(`"progress"`)) {
				queries.Add(1)
			}
		})

		c.wipe(learner)
		c.start(learner)
		const joinRequestExpiry = 3 * time.Second
		time.Sleep(joinLimit + joinRequestExpiry)
		if queries.Swap(0) == 0 {
			c.t.Fatal("test setup: the leader was never seen asking for the new learner's progress")
		}

		c.takeTraffic()
		c.mustNotHappen("the node stopped being a learner or stopped serving reads", func() bool {
			r := c.node(learner).Group.Report()
			return r.Role != healthcheck.RoleLearner || !r.Replica || !r.Ready
		})

		// The leader opens a second connection to each peer the first time raft's heartbeat
		// overlaps with the transport's, and then keeps it open.
		const peers = 2
		if dials, _ := c.takeTraffic(); dials > peers {
			c.t.Errorf("the idle cluster opened %d connections, want at most %d", dials, peers)
		}
		if got := queries.Load(); got > 0 {
			c.t.Errorf("the idle leader asked for the permanent learner's progress %d times, want 0", got)
		}

		c.wantError(c.node(leader).Group.TransferLeadership(c.changeContext(), nodeName(learner)), election.ErrCannotLead)
	})
}

// The default quota is a quarter of the smallest voter's memory, even while that voter is down.
func TestDefaultQuotaDependsOnVoterWithLeastMemory(t *testing.T) {
	t.Parallel()
	simulate(t, options{tune: func(cfg *engine.Config) { cfg.MemoryBytes = 800 << 20 }}, func(c *cluster) {
		wantQuota := func(leader int, want uint64) {
			c.t.Helper()
			c.must(c.node(leader).Group.TransferLeadership(c.changeContext(), nodeName(leader)))
			time.Sleep(2 * checkInterval)
			if got := c.node(leader).Status().Data.Quota; got != want {
				c.t.Errorf("leader's data quota = %d MiB, want %d MiB", got>>20, want>>20)
			}
		}

		const small = 2
		wantQuota(0, 200<<20)

		c.wipe(small)
		c.hosts[small].config.MemoryBytes = 400 << 20
		c.start(small)
		c.awaitVoter(joinLimit, small)
		wantQuota(0, 100<<20)

		// After this restart, neither leader has connected to the small voter. One of them has an
		// explicit quota.
		c.kill(c.initialMembers()...)
		c.hosts[1].config.MaxDataBytes = 150 << 20
		c.start(0, 1)
		c.awaitReady(leaderLimit, 0, 1)
		wantQuota(1, 150<<20)
		wantQuota(0, 100<<20)
		c.must(c.node(0).Group.RemoveMember(c.changeContext(), nodeName(small)))
		wantQuota(0, 200<<20)
	})
}
