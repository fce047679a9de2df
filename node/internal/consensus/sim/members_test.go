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
	"github.com/dengine/dengine/node/internal/consensus/internal/roster"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/google/go-cmp/cmp"
)

// Every node can list the members, but only the leader reports which ones have caught up.
func TestMembersAreListed(t *testing.T) {
	t.Parallel()
	withHealthPorts := func(cfg *engine.Config) {
		for i := range cfg.InitialCluster {
			cfg.InitialCluster[i].Health = addressOf(i, 7081)
		}
	}

	simulate(t, setup{tune: withHealthPorts}, func(c *cluster) {
		leader := c.leader()
		for _, i := range c.initialMembers() {
			list := c.node(i).Group.Members()
			if list.Node != name(i) {
				c.t.Errorf("Members().Node = %s, want %s", list.Node, name(i))
			}
			if list.Leader.ID != name(leader) {
				c.t.Errorf("%s lists %s as the leader, want %s", name(i), list.Leader.ID, name(leader))
			}
			if len(list.Members) != 3 {
				c.t.Fatalf("%s lists %d members, want 3: %+v", name(i), len(list.Members), list.Members)
			}

			for j, m := range list.Members {
				got := consensus.Member{ID: m.ID, Raft: m.Raft, HTTP: m.HTTP, Health: m.Health}
				if diff := cmp.Diff(c.hosts[j].config.InitialCluster[j], got); diff != "" {
					c.t.Errorf("member listed by %s (-want +got):\n%s", name(i), diff)
				}
				if !m.Voter {
					c.t.Errorf("%s lists %s as a learner, want a voter", name(i), m.ID)
				}
				if i == leader && (m.CaughtUp == nil || !*m.CaughtUp) {
					c.t.Errorf("the leader does not report that %s has caught up", m.ID)
				}
				if i != leader && m.CaughtUp != nil {
					c.t.Errorf("follower %s set CaughtUp for %s, want nil", name(i), m.ID)
				}
			}
		}
	})
}

// Changes that are invalid or would leave the cluster without a majority are rejected, with the
// same error on every node.
func TestChangesThatAreRefused(t *testing.T) {
	t.Parallel()
	run(t, "three nodes", setup{}, func(c *cluster) {
		leader := c.leader()
		follower := c.followers()[0]
		down := c.followers()[1]
		c.kill(down)
		for _, s := range []struct {
			change     func(*consensus.Group, context.Context, string) error
			id         string
			want       error
			code, text string
		}{
			{(*consensus.Group).RemoveMember, "n9", membership.ErrNotMember, "not_a_member", "n9"},
			{(*consensus.Group).TransferLeadership, "n9", membership.ErrNotMember, "not_a_member", "n9"},
			{(*consensus.Group).RemoveMember, "n 9", engine.ErrBadInput, "bad_request", "letters"},
			{(*consensus.Group).RemoveMember, name(follower), membership.ErrNoMajority, "no_majority", name(down)},
			{(*consensus.Group).RemoveMember, name(leader), membership.ErrNoMajority, "no_majority", name(down)},
			{(*consensus.Group).AddMember, name(follower), roster.ErrIsMember, "is_member", name(follower)},
		} {
			atLeader := s.change(c.node(leader).Group, c.changeContext(), s.id)
			c.wantError(atLeader, s.want, s.text)
			atFollower := s.change(c.node(follower).Group, c.changeContext(), s.id)
			c.wantError(atFollower, s.want, s.text)

			if fmt.Sprint(atLeader) != fmt.Sprint(atFollower) {
				c.t.Errorf("leader returned %q but follower returned %q, want identical errors", atLeader, atFollower)
			}
			if code := roster.ChangeCode(atFollower); code != s.code {
				c.t.Errorf("code for %q = %s, want %s", atFollower, code, s.code)
			}
		}

		// Removing the dead node is allowed, since both remaining voters are up.
		c.check(c.node(follower).Group.RemoveMember(c.changeContext(), name(down)))
	})
	run(t, "one node", setup{nodes: 1}, func(c *cluster) {
		c.wantError(c.node(0).Group.RemoveMember(c.changeContext(), "n1"), membership.ErrLastVoter)
	})
}

// MayJoin lists the names allowed by the config or by AddMember, excluding current and removed
// members.
func TestNamesThatMayJoin(t *testing.T) {
	t.Parallel()
	simulate(t, setup{nodes: 1}, func(c *cluster) {
		want := func(names ...string) {
			c.t.Helper()
			if got := c.node(0).Group.Members().MayJoin; !slices.Equal(got, names) {
				c.t.Errorf("MayJoin = %q, want %q", got, names)
			}
		}

		want("n2")
		c.check(c.node(0).Group.AddMember(c.changeContext(), "n9"))
		want("n2", "n9")
		c.check(c.node(0).Group.RemoveMember(c.changeContext(), "n2"))
		want("n9")
	})
}

// A removed name cannot rejoin until it is explicitly added again, even if it appears in the
// config.
func TestRemovedNameIsClosed(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		removed := c.leader() // has to transfer leadership before it is removed
		other := c.node(c.followers()[0])
		c.check(other.Group.RemoveMember(c.changeContext(), name(removed)))
		c.wipe(removed)

		c.check(other.Group.AddMember(c.changeContext(), name(removed)))
		c.check(other.Group.RemoveMember(c.changeContext(), name(removed))) // before the node has joined
		c.start(removed)
		c.awaitReason(askPause, removed, "has not been added")

		c.check(other.Group.AddMember(c.changeContext(), name(removed)))
		c.awaitVoter(joinLimit, removed)
		c.awaitEqualStates(spreadLimit)
	})
}

func TestNodeCanRemoveItself(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"follower", "leader"} {
		run(t, role, setup{}, func(c *cluster) {
			host := c.leader()
			if role == "follower" {
				host = c.followers()[0]
			}

			c.check(c.node(host).Group.RemoveMember(c.changeContext(), name(host)))
			c.awaitReason(askPause+2*checkPause, host, "removed from the cluster")
		})
	}
}

// A removed node should report its removal, even if it was down at the time, and must not disrupt
// the cluster.
func TestRemovedNodeReportsIt(t *testing.T) {
	t.Parallel()
	for _, isDown := range []bool{false, true} {
		run(t, fmt.Sprint("down=", isDown), setup{}, func(c *cluster) {
			ctx := context.Background()
			leader := c.leader()
			removed := c.followers()[0]
			term := c.term()

			if isDown {
				c.kill(removed)
			}
			c.check(c.node(leader).Group.RemoveMember(c.changeContext(), name(removed)))
			if isDown {
				c.start(removed)
			}

			c.awaitReason(askPause+2*checkPause, removed, "removed from the cluster", "add "+name(removed))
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
func TestRemoveWhileReplaced(t *testing.T) {
	t.Parallel()
	simulate(t, setup{}, func(c *cluster) {
		leader := c.leader()
		emptied := c.followers()[0]
		c.wipe(emptied)
		c.start(emptied)
		c.hosts[emptied].isHung.Store(true)

		isBeingReplaced := func() bool {
			m, isListed := c.listing(leader, name(emptied))
			return isListed && !m.Voter && c.node(leader).Status().Voters == 3
		}
		c.await(joinLimit, "the wiped node to join as a learner", isBeingReplaced)
		c.mustNotHappen("a learner without data replaced the voter", func() bool { return !isBeingReplaced() })

		c.check(c.node(leader).Group.RemoveMember(c.changeContext(), name(emptied)))
		status := c.node(leader).Status()
		if len(status.Members) != 2 {
			c.t.Errorf("got %d members, want 2: %+v", len(status.Members), status.Members)
		}
		if status.Voters != 2 {
			c.t.Errorf("got %d voters, want 2", status.Voters)
		}
	})
}

// A node with Config.Learner set is never promoted, so the leader should stop sending progress
// queries.
func TestLearnerThatStaysOne(t *testing.T) {
	t.Parallel()
	simulate(t, setup{tune: func(cfg *engine.Config) { cfg.Learner = true }}, func(c *cluster) {
		leader := c.leader()
		learner := c.followers()[0]
		var questions atomic.Int32
		c.listen(func(way route, data []byte) {
			if way.from == leader && bytes.Contains(data, []byte(`"progress"`)) {
				questions.Add(1)
			}
		})

		c.wipe(learner)
		c.start(learner)
		const applicationExpiry = 3 * time.Second
		time.Sleep(joinLimit + applicationExpiry)
		if questions.Swap(0) == 0 {
			c.t.Fatal("saw no progress queries while the node was joining; the tap is not matching them")
		}

		c.traffic()
		c.mustNotHappen("the node stopped being a learner or stopped serving reads", func() bool {
			r := c.node(learner).Group.Report()
			return r.Role != healthcheck.RoleLearner || !r.Replica || !r.Ready
		})

		// The leader opens a second connection to each peer the first time raft's heartbeat
		// overlaps with the transport's, and then keeps it open.
		const peers = 2
		if dials, _ := c.traffic(); dials > peers {
			c.t.Errorf("the idle cluster opened %d connections, want at most %d", dials, peers)
		}
		if got := questions.Load(); got > 0 {
			c.t.Errorf("the idle leader sent %d progress queries, want 0", got)
		}

		c.wantError(c.node(leader).Group.TransferLeadership(c.changeContext(), name(learner)), election.ErrCannotLead)
	})
}

// The default quota is a quarter of the smallest voter's memory, even while that voter is down.
func TestQuotaFollowsTheSmallestVoter(t *testing.T) {
	t.Parallel()
	simulate(t, setup{tune: func(cfg *engine.Config) { cfg.MemoryBytes = 800 << 20 }}, func(c *cluster) {
		wantQuota := func(leader int, want uint64) {
			c.t.Helper()
			c.check(c.node(leader).Group.TransferLeadership(c.changeContext(), name(leader)))
			time.Sleep(2 * checkPause)
			if got := c.node(leader).Status().Data.Quota; got != want {
				c.t.Errorf("quota = %d MiB, want %d MiB", got>>20, want>>20)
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
		c.check(c.node(0).Group.RemoveMember(c.changeContext(), name(small)))
		wantQuota(0, 200<<20)
	})
}
