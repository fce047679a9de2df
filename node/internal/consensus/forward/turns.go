package forward

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/kv"
)

const (
	// longestTurn is how long a transaction can make others wait.
	longestTurn = 250 * time.Millisecond
	// leaderCheckPause is how often a transaction that waits for its turn looks for a new leader.
	leaderCheckPause = 100 * time.Millisecond
)

// Ticket identifies a turn. 0 stands for none.
type Ticket uint64

// AwaitTurn blocks after a conflict until it is the caller's turn at a key, so that transactions on
// a hot key run one after the other, whichever node they come from. It returns 0 if the leader
// changes, or after timeout. The caller passes the ticket to Commit or EndTurn.
func (f *Forwarder) AwaitTurn(ctx context.Context, key string, timeout time.Duration) Ticket {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	r := f.cfg.Replica
	term := r.Raft.CurrentTerm()
	f.cfg.Tasks.Go(func() {
		for clock.Sleep(ctx, leaderCheckPause) && r.Raft.CurrentTerm() == term && f.cfg.Ctx.Err() == nil {
		}
		cancel()
	})
	leader, isOther := r.OtherLeader()
	if !isOther {
		return f.turns.await(ctx, key)
	}
	l, err := f.connect(ctx, leader, term)
	if err != nil {
		return 0
	}
	ticket, _ := call[Ticket](ctx, l, "Leader.AwaitTurn", &TurnRequest{key, timeout}) // no result depends on turns
	return ticket
}

// EndTurn ends a turn that the caller does not use. It does not wait for the leader.
func (f *Forwarder) EndTurn(ticket Ticket) {
	if ticket == 0 {
		return
	}
	f.turns.release(ticket)
	term := f.cfg.Replica.Raft.CurrentTerm()
	if leader, isOther := f.cfg.Replica.OtherLeader(); isOther {
		f.cfg.Tasks.Go(func() {
			if l, err := f.connect(f.cfg.Ctx, leader, term); err == nil {
				_, _ = call[bool](l.ctx, l, "Leader.EndTurn", ticket) // otherwise, the turn ends after longestTurn
			}
		})
	}
}

// turns has the leader's queues of transactions, by the key of their conflict.
type turns struct {
	mu     sync.Mutex
	queues map[string][]*turn // the first one has begun
	held   map[Ticket]*turn   // all that are in the queues
}

// turn is a place in a queue.
type turn struct {
	key    string
	ticket Ticket
	begun  chan struct{}
	expiry *time.Timer // nil until the turn begins
}

// await joins the queue of a key, and blocks until the turn begins. It returns 0 if ctx ends first.
func (t *turns) await(ctx context.Context, key string) Ticket {
	own := &turn{key: key, ticket: Ticket(max(1, rand.Uint64())), begun: make(chan struct{})}
	t.mu.Lock()
	t.held[own.ticket] = own
	t.queues[key] = append(t.queues[key], own)
	t.beginNext(key)
	t.mu.Unlock()
	select {
	case <-own.begun:
		return own.ticket
	case <-ctx.Done():
		t.release(own.ticket)
		return 0
	}
}

// beginNext begins the first turn in a queue, unless it has begun. The lock is held.
func (t *turns) beginNext(key string) {
	if len(t.queues[key]) == 0 {
		delete(t.queues, key)
		return
	}
	if first := t.queues[key][0]; first.expiry == nil {
		first.expiry = time.AfterFunc(longestTurn, func() { t.release(first.ticket) })
		close(first.begun)
	}
}

// release removes a turn from its queue, if it is still there.
func (t *turns) release(ticket Ticket) {
	t.mu.Lock()
	defer t.mu.Unlock()
	own := t.held[ticket]
	if own == nil {
		return
	}
	if own.expiry != nil {
		own.expiry.Stop()
	}
	delete(t.held, ticket)
	t.queues[own.key] = slices.DeleteFunc(t.queues[own.key], func(other *turn) bool { return other == own })
	t.beginNext(own.key)
}

// firstTaken returns the position of the first check for whose key there is a queue, or -1. A
// transaction that would not run again, or writes nothing, need not wait.
func (t *turns) firstTaken(txn *kv.Txn) int {
	if txn == nil || !txn.IsOptimistic || len(txn.Changes) == 0 {
		return -1
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.IndexFunc(txn.Checks, func(c kv.Check) bool { return len(t.queues[c.Range.Key]) > 0 })
}
