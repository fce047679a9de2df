package readindex

import (
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/consensus/replica"
)

// repeatPause is the time after which a round repeats its unanswered probes, and checks whether it can still succeed.
const repeatPause = 20 * time.Millisecond

// leader runs the leader's rounds. A round reads the commit index, and then asks each voter for its current term. If a
// majority, this node included, is still in this leader's term, no later leader had committed anything before the round
// began: that leader would have needed the vote of a node in this majority, and that node would be in its term. So the index
// covers all writes that were acknowledged before the round. DESIGN.md explains why raft's VerifyLeader and its applied
// index are not sufficient.
type leader struct {
	reader *Reader
	probes *peer.Probes

	mu      sync.Mutex
	number  uint64 // of the present round, or of the last one
	term    uint64
	asked   map[string]bool // voters that have not confirmed the term yet
	missing int             // confirmations that are missing for a majority
	won     chan struct{}   // closed once a majority has confirmed the term
}

func newLeader(r *Reader) *leader {
	f := &leader{reader: r, asked: make(map[string]bool)}
	f.probes = peer.NewProbes(r.Port, r.Tasks, r.ProbeTimeout, peer.StreamTerm, f.countAnswer)
	return f
}

// Run runs one round.
func (l *leader) Run(now *Round) {
	r := l.reader
	c, ok := r.committed() // before the probes are sent
	if !ok {
		now.Err = errNotConfirmed
		return
	}
	r.Rounds.Add(1)
	now.Term, now.Index = c.term, c.index
	number, won := l.begin(c)
	l.probes.Keep(c.voters...)
	for {
		for _, p := range c.voters {
			l.probes.Ask(p, number)
		}
		select {
		case <-won:
			return
		case <-r.Ctx.Done():
			now.Err = replica.ErrClosed
			return
		case <-time.After(repeatPause):
		}
		if led, ok := r.Leading(); !ok || led != c.term || time.Since(now.created) > r.Timeout {
			now.Err = errNotConfirmed
			return
		}
	}
}

func (l *leader) begin(c committed) (uint64, chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.number++
	l.term, l.missing, l.won = c.term, c.missing, make(chan struct{})
	clear(l.asked)
	for _, p := range c.voters {
		l.asked[p] = true
	}
	if l.missing == 0 {
		close(l.won)
	}
	return l.number, l.won
}

// countAnswer counts a voter's answer. It ignores answers to the probes of earlier rounds, which were sent before the reads arrived.
func (l *leader) countAnswer(peer string, b peer.Answer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !b.OK || b.Number != l.number || b.Term != l.term || !l.asked[peer] {
		return
	}
	delete(l.asked, peer)
	if l.missing--; l.missing == 0 {
		close(l.won)
	}
}

// committed is a leader's commit index, and what is necessary to confirm it.
type committed struct {
	term, index uint64
	voters      []string // the other voters
	missing     int      // how many of them must confirm that there is no later leader
}

// committed returns the commit index of this leader, or false if this node does not lead. It checks that the node leads before
// and after it reads the rest, so that all values belong to one term.
func (r *Reader) committed() (c committed, ok bool) {
	c.term, ok = r.Leading()
	c.index = r.Raft.CommitIndex()
	c.voters, c.missing = r.OtherVoters()
	term, still := r.Leading()
	return c, ok && still && term == c.term
}

// HandleTermProbe returns this node's answer to a probe for its term. raft shows a new term only once it is on the disk, and
// votes after that. So a node that has voted for another leader never reports the earlier term again.
func (r *Reader) HandleTermProbe(string) peer.Answer {
	return peer.Answer{OK: true, Term: r.Raft.CurrentTerm()}
}

// HandleIndexProbe returns the leader's answer to a follower's probe for the read index. If the follower is a majority together
// with the leader, its check of its own term in follower.ask completes the proof that leader.Run needs. So the leader answers
// at once. Otherwise it answers after a round.
func (r *Reader) HandleIndexProbe(member string) peer.Answer {
	if c, ok := r.committed(); ok && c.missing <= 1 && slices.Contains(c.voters, member) {
		return peer.Answer{OK: true, Term: c.term, Index: c.index}
	}
	now := r.LeaderRounds.Join()
	<-now.known // also closed when the node ends
	return peer.Answer{OK: now.Err == nil, Term: now.Term, Index: now.Index}
}
