package consensus_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/raft"
)

// A follower that receives an entry of a newer version does not store it. The follower continues to
// run, and reports the cause.
func TestEntryOfNewerVersion(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()
	f := c.Others(l)[0]
	c.Put(l, "a", "1")
	c.SameState()
	term, last := c.Nodes[l].Group.Report().Term, c.Nodes[f].Group.LastIndex()
	entry := kv.AppendCommand(kv.AppendEntry(nil, term, 0, 1), &kv.Command{Op: kv.OpFormat, Format: kv.FormatNewest + 1})
	harness.Eventually(t, "the follower to report that its version is too old", func() error {
		err := c.Nodes[l].Group.Send(c.Configs[f].ID, &raft.AppendEntriesRequest{
			RPCHeader: c.Nodes[l].Group.RPCHeader(), Term: term, PrevLogEntry: last, PrevLogTerm: term,
			Entries: []*raft.Log{{Index: last + 1, Term: term, Data: entry}},
		}, nil)
		if err == nil || c.Nodes[f].Group.LastIndex() != last {
			t.Fatalf("sending an entry of a newer version: got last index %d and error %v, want %d and an error", c.Nodes[f].Group.LastIndex(), err, last)
		}
		if r := c.Nodes[f].Group.Report(); r.Ready || !strings.Contains(r.Reason, "a newer version of dengine wrote this") { // until the leader's next append
			return fmt.Errorf("%+v, %w", r, err)
		}
		return nil
	})
	c.Leader()
	c.Put(l, "a", "2")
	c.SameState()
}
