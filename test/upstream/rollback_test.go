package upstream

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// A follower rejects an append that starts at the end of its snapshot, unless it has no later
// entries. So if the response to the first append after a snapshot is lost, the leader sends the
// snapshot again, and the follower rolls back to it. The retried append is rejected for the same
// reason, and this repeats until the leader takes another snapshot.
//
//  1. Follower C installs a snapshot that ends at index N.
//  2. The leader sends entry N+1. C stores and applies it, but the response is lost.
//  3. The leader retries with PrevLogEntry N. C rejects the append, because N is neither its last
//     index nor in its log.
//  4. The leader steps back through any trailing entries, which C also rejects. It then sends the
//     snapshot again, and C rolls back to N. Its last index is still N+1, so steps 3 and 4 repeat.
//
// To fix this in raft, compare the previous entry with the last snapshot too, as setPreviousLog
// does on the leader. Acknowledge a snapshot without restoring it if the follower has already
// applied its last entry. https://github.com/hashicorp/raft/issues/205 describes the missing check,
// with a failing log store as the trigger.
func TestLostResponseRollsFollowerBack(t *testing.T) {
	t.Parallel()

	// catchUp lets c catch up from a snapshot and one later entry.
	catchUp := func(c *cluster, loseResponse bool) {
		c.elect("a")
		c.partition("c", "a", "b")
		c.write("a", "owner=alice")
		c.compact("a")
		c.write("a", "owner=bob")

		if loseResponse {
			c.intercept(dropFirstAppendResponse("c"))
		}
		c.heal()
		c.waitUntil("c has caught up", func() bool { return c.nodes["c"].state.get("owner") == "bob" })
		c.write("a", "later=yes")
		time.Sleep(settleTime)
	}

	for name, options := range map[string][]option{"log with gaps": nil, "monotonic log": {monotonicLog}} {
		run(t, name, "a b c", func(t *testing.T, c *cluster) {
			catchUp(c, true)
			c.wantValue("owner", "alice", "c")
			c.wantValue("later", "", "c")
			restores := c.nodes["c"].state.restores.Load()
			if restores < 10 {
				t.Errorf("c installed %d snapshots, want at least 10", restores)
			}
			t.Logf("c installed the same snapshot %d times", restores)

			c.must(c.nodes["a"].Snapshot().Error())
			time.Sleep(settleTime)
			c.wantValue("owner", "bob", "c")
		}, options...)
	}

	run(t, "control: no response is lost", "a b c", func(t *testing.T, c *cluster) {
		catchUp(c, false)
		c.wantValue("owner", "bob", "c")
		c.wantValue("later", "yes", "c")
	})
}

// dropFirstAppendResponse returns an interceptor that drops the response to the first entries that
// reach the follower.
func dropFirstAppendResponse(follower string) func(message) error {
	var dropped atomic.Bool
	return func(m message) error {
		if err := m.send(); err != nil {
			return err
		}

		req, ok := m.request.(*raft.AppendEntriesRequest)
		carriesEntries := ok && len(req.Entries) > 0
		if carriesEntries && m.to == follower && !dropped.Swap(true) {
			return errors.New("connection reset")
		}
		return nil
	}
}
