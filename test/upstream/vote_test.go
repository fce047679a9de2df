package upstream

import (
	"testing"
	"time"
)

// A vote is written in two steps. After a crash between them, the disk says that the node voted for
// its previous candidate in the new term. It grants that candidate's request as a duplicate, without
// comparing their logs.
//
// Pre-vote usually stops such a candidate, but the target of a leadership transfer skips it.
//
//  1. A leads B and C in term T. C's most recent vote, from an earlier term, is for B.
//  2. A transfers leadership to B, whose disk stalls while it writes term T+1. The transfer times
//     out.
//  3. B is partitioned, and A commits a write with C.
//  4. A restarts and asks C for its vote in term T+1. C saves the vote's term and crashes before it
//     saves the candidate. A crashes too.
//  5. C restarts, and the partition and B's stall end. As the target of a transfer, B skips the
//     pre-vote, and C grants its request for term T+1.
//  6. B becomes the leader and overwrites the committed entry.
//
// To fix this in raft, store the term and the candidate as one value, so that a crash leaves either
// the old vote or the new one. To keep the current format, compare the logs before granting a
// duplicate request. https://github.com/hashicorp/raft/issues/661 reports the same two writes as a
// way to vote twice in a term.
func TestTornVoteElectsCandidateWithoutCommittedEntry(t *testing.T) {
	t.Parallel()

	// prepare makes a the leader, while c's most recent vote is for b.
	prepare := func(c *cluster) {
		c.elect("b")
		c.write("b", "owner=alice")
		c.intercept(dropVoteRequests("a", "c"))
		c.restart("b")
		c.elect("a")
		time.Sleep(time.Second)
		c.intercept(deliver)
	}

	// stallTransfer leaves b about to campaign for the next term, waiting for its disk.
	stallTransfer := func(c *cluster) {
		c.nodes["b"].disk.termWrites.block()
		c.transfer("a", "b")
		time.Sleep(2 * time.Second) // a gives up, and accepts writes again
	}

	// commitWithoutB commits an entry on a and c. Then a restarts and asks c for its vote, and both
	// crash. Only c comes back.
	commitWithoutB := func(c *cluster, tearVote bool) {
		c.partition("b", "a", "c")
		c.write("a", "owner=bob")

		voter := c.nodes["c"]
		term := voter.CurrentTerm()
		if tearVote {
			voter.disk.crashInVote.Store(new(func() { _ = voter.transport.Close() }))
		}
		c.restart("a")
		c.allowPreVotes("a")
		c.waitUntil("c has been asked for its vote", func() bool { return voter.CurrentTerm() > term })
		c.crash("a")
		c.restart("c")
		c.heal()
	}

	// wantWriteKept checks that the write survives the next election.
	wantWriteKept := func(c *cluster) {
		time.Sleep(settleTime)
		c.start("a")
		c.elect("c")
		time.Sleep(settleTime)
		c.wantValue("owner", "bob", "a", "b", "c")
	}

	run(t, "an acknowledged write is lost", "a b c", func(t *testing.T, c *cluster) {
		prepare(c)
		stallTransfer(c)
		commitWithoutB(c, true)
		c.nodes["b"].disk.termWrites.unblock()
		c.elect("b")

		c.start("a")
		c.write("b", "later=yes")
		time.Sleep(settleTime)
		c.wantValue("later", "yes", "a", "b", "c")
		c.wantValue("owner", "alice", "a", "b", "c")
	})

	run(t, "control: the crash comes after both steps", "a b c", func(t *testing.T, c *cluster) {
		prepare(c)
		stallTransfer(c)
		commitWithoutB(c, false)
		c.allowPreVotes("b")
		c.nodes["b"].disk.termWrites.unblock()
		wantWriteKept(c)
	})

	run(t, "control: b has to win a pre-vote", "a b c", func(t *testing.T, c *cluster) {
		prepare(c)
		commitWithoutB(c, true)
		c.allowPreVotes("b")
		wantWriteKept(c)
	})
}
