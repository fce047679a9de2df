package consensus

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/reconfig"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/raft"
)

// LeadUnmonitored makes a new single node the leader without starting its background loops, which
// would clear the causes that Impose sets.
func (g *Group) LeadUnmonitored(t *testing.T) {
	t.Helper()
	members, err := g.joiner.BootstrapOrJoin()
	if err != nil {
		t.Fatal(err)
	}
	if err := g.startRaft(members); err != nil {
		t.Fatal(err)
	}

	c := g.components()
	harness.Eventually(t, "the node to become primary", func() error {
		c.transport.CallElection(time.Second, func() bool { return c.raft.State() == raft.Follower })
		if !g.startTerm(c) || !g.Report().Primary {
			return errors.New(g.Report().Reason)
		}
		return nil
	})
}

// Impose makes the named cause apply to the node.
func (g *Group) Impose(t *testing.T, cause string) {
	t.Helper()
	switch cause {
	case "starting":
	case "removed":
		g.standing.Set(standing.Removed, "advice for a removed node")
	case "superseded":
		g.standing.Set(standing.Superseded, "advice for a superseded node")
	case "rival":
		g.standing.Set(standing.Rival, "advice for a node with a rival")
	case "fenced":
		g.standing.When(standing.Fenced, "", func() bool { return true })
	case "checking a fence":
		g.standing.When(standing.CheckingFence, "", func() bool { return true })
	case "checking for rivals":
		g.joiner.ListedNodes = append(g.joiner.ListedNodes, membership.Attributes{Name: "n2"}, membership.Attributes{Name: "n3"})
		g.joiner.InitialCount = 3
	case "draining":
		g.standing.Set(standing.Draining, shuttingDown)
	case "withdrawn":
		g.standing.Set(standing.Draining, shuttingDown)
		g.standing.Set(standing.Withdrawn, shuttingDown)
	case "read-only":
		g.standing.Set(standing.Draining, shuttingDown)
		g.standing.Set(standing.ReadOnly, shuttingDown)
	case "failed":
		g.Fail(errors.New("a fatal error"))
	case "disk stalled":
		disk := g.components().store.Disk
		t.Cleanup(harness.Suspend(func(wait func() error) { _ = disk.Do("a test's write", wait) }))
		harness.Eventually(t, "the write to count as stalled", func() error {
			if disk.StalledFor() == 0 {
				return errors.New("it is within the limit")
			}
			return nil
		})
	case "disk failed":
		g.components().store.Disk.Fail(errors.New("a disk error"))
	default:
		t.Fatalf("unknown cause %q", cause)
	}
}

// Verdicts describes everything that the node currently refuses to do, one duty per line.
func (g *Group) Verdicts() string {
	var out strings.Builder
	record := func(duty string, err error) {
		if err != nil {
			fmt.Fprintf(&out, "%-12s%v\n", duty, err)
		}
	}

	r := g.Report()
	fmt.Fprintf(&out, "%-12srole=%s ready=%t reason=%q stopping=%t\n", "report", r.Role, r.Ready, r.Reason, g.IsStopping())
	record("InService", g.Check(InService))
	record("CaughtUp", g.Check(CaughtUp))
	record("Writable", g.Check(Writable))
	record("Leading", g.Check(Leading))
	record("change", g.changeMembers(context.Background(), reconfig.Change{TransferTo: g.cfg.Name}))

	record("replicate", g.standing.Check(standing.Replicate))
	record("receive", g.standing.Check(standing.Receive))
	if g.components() != nil && g.standing.Check(standing.Campaign) != nil {
		record("campaign", errors.New("refused"))
	}
	return out.String()
}
