package readindex

import (
	"errors"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/consensus/replica"
	"github.com/dengine/dengine/node/internal/consensus/transport"
	"github.com/hashicorp/raft"
)

// follower gets the read index for reads on this node from the leader. If this node leads, it needs no network for that.
type follower struct {
	reader *Reader
	probes *peer.Probes

	mu     sync.Mutex
	number uint64           // of the present probe, or of the last one
	got    chan peer.Answer // its answer
}

func newFollower(r *Reader) *follower {
	a := &follower{reader: r}
	a.probes = peer.NewProbes(r.Port, r.Tasks, r.ProbeTimeout, peer.StreamIndex, a.takeAnswer)
	return a
}

// The pause after a failed attempt begins with minAskPause and doubles up to maxAskPause.
const (
	minAskPause = time.Millisecond
	maxAskPause = 20 * time.Millisecond
)

// run runs one round: it gets the read index from the leader, on this node or another one. If the leader changes
// meanwhile, run asks the next one, for as long as a read may take. It fails at once if this node cannot connect to the
// leader.
func (f *follower) run(now *Round) {
	for pause := minAskPause; ; pause = min(2*pause, maxAskPause) {
		if f.attempt(now); now.Err == nil || errors.Is(now.Err, replica.ErrLeaderUnreachable) || time.Since(now.created) > f.reader.Timeout {
			return
		}
		if !clock.Sleep(f.reader.Ctx, pause) {
			now.Err = replica.ErrClosed
			return
		}
	}
}

func (f *follower) attempt(now *Round) {
	if f.reader.Raft.State() == raft.Leader {
		confirmed := f.reader.LeaderRounds.Join()
		<-confirmed.known // also closed when the node ends
		now.Index, now.Term, now.Err = confirmed.Index, confirmed.Term, confirmed.Err
		return
	}
	now.Err = errNotConfirmed
	if leader, ok := f.reader.OtherLeader(); ok {
		f.ask(leader, now)
	}
}

// ask asks the leader for the read index repeatedly, until the leader answers, loses its leadership or cannot be reached.
func (f *follower) ask(leader raft.ServerID, now *Round) {
	f.mu.Lock()
	f.number++
	number, got := f.number, make(chan peer.Answer, 1)
	f.got = got
	f.mu.Unlock()
	f.probes.Keep(string(leader))
	for {
		if err := f.reader.LeaderUnreachable(); err != nil {
			now.Err = err
			return
		}
		f.probes.Ask(string(leader), number)
		select {
		case b := <-got:
			if b.OK && f.reader.Raft.CurrentTerm() <= b.Term { // this node has not voted for a later leader: see HandleIndexProbe
				now.Index, now.Term, now.Err = b.Index, b.Term, nil
				if f.reader.FSM.Index.Load() < b.Index {
					f.reader.Transport.Hint(transport.CommitHint{Leader: leader, Term: b.Term, Index: b.Index})
				}
			}
			return
		case <-f.reader.Ctx.Done():
			return
		case <-time.After(repeatPause):
		}
		if led, ok := f.reader.OtherLeader(); !ok || led != leader || time.Since(now.created) > f.reader.Timeout {
			return
		}
	}
}

// takeAnswer passes the leader's answer to ask, unless it belongs to an earlier probe.
func (f *follower) takeAnswer(_ string, b peer.Answer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if b.Number == f.number && len(f.got) == 0 {
		f.got <- b
	}
}
