package upstream

import (
	"testing"
	"time"
)

// A follower lets a leader replace committed entries, and applies the rest of the new log on top of
// its old state. No leader does this unless a majority has lost acknowledged writes, which Raft does
// not tolerate. It makes no difference whether the follower has restarted or has a snapshot.
func TestFollowerDivergesIfMajorityLosesWrites(t *testing.T) {
	t.Parallel()
	for name, restart := range map[string]bool{"restarted from a snapshot": true, "still running": false} {
		run(t, name, "a b c", func(t *testing.T, c *cluster) {
			c.elect("a")
			c.write("a", "owner=alice")
			lastInBackup := c.nodes["a"].LastIndex()
			c.write("a", "owner=bob")
			time.Sleep(time.Second)

			c.partition("c", "a", "b")
			if restart {
				c.must(c.nodes["c"].Snapshot().Error())
				c.restart("c")
			}
			for _, name := range []string{"a", "b"} {
				c.crash(name)
				c.must(c.nodes[name].disk.DeleteRange(lastInBackup+1, c.nodes[name].LastIndex()))
			}

			c.start("a")
			c.start("b")
			c.elect("a")
			c.write("a", "later=yes")

			c.heal()
			time.Sleep(settleTime)
			c.wantValue("later", "yes", "a", "b", "c")
			c.wantValue("owner", "alice", "a", "b")
			c.wantValue("owner", "bob", "c")
		})
	}
}
