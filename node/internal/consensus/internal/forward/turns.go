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

// maxTurnDuration is how long a transaction can make others wait.
const maxTurnDuration = 250 * time.Millisecond

// Ticket identifies a turn. 0 stands for none.
type Ticket uint64

// Turn is the leader's response to a TurnRequest.
type Turn struct {
	Ticket  Ticket // 0 if the turn has not come in time
	HasHold bool
}

// AwaitTurn blocks after a conflict until it is the caller's turn at all of some keys, so that
// transactions on hot keys run one after the other, whichever node they come from. It returns 0 if
// the leader changes, or after timeout. The caller passes the ticket to Commit or EndTurn.
// After repeated conflicts, the turn also holds writes into what the transaction has read.
func (f *Forwarder) AwaitTurn(ctx context.Context, keys []string, c *Contender, timeout time.Duration) Ticket {
	turn := f.requestTurn(ctx, &TurnRequest{Keys: keys, Hold: c.reads, Timeout: timeout})
	if turn.HasHold {
		c.noteHold()
	}
	return turn.Ticket
}

// requestTurn passes a request to the leader, and waits for the turn.
func (f *Forwarder) requestTurn(ctx context.Context, q *TurnRequest) Turn {
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	r := f.cfg.Replica
	term := r.Raft.CurrentTerm()
	leader, isOther := r.OtherLeader()
	stop := context.AfterFunc(f.cfg.Ctx, cancel)
	defer stop()
	f.cfg.Tasks.Go(func() {
		clock.Await(ctx, func() bool { return r.Raft.CurrentTerm() != term }, &r.Changed)
		cancel()
	})
	if !isOther {
		return f.grantTurn(ctx, q)
	}
	l, err := f.connect(ctx, leader, term)
	if err != nil {
		return Turn{}
	}
	turn, _ := call[Turn](ctx, l, "Leader.AwaitTurn", q) // no result depends on turns
	return turn
}

// grantTurn waits at the leader until a turn begins.
func (f *Forwarder) grantTurn(ctx context.Context, q *TurnRequest) Turn {
	turn := f.turns.await(ctx, q.Keys, q.Hold)
	if turn.HasHold {
		// Writes from before the hold may be on their way through the log, and the transaction must read
		// them. They are applied once a later entry is. After an error, the transaction only loses again.
		_, _ = f.cfg.Propose(ctx, &kv.Command{Op: kv.OpTick})
	}
	return turn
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
				_, _ = call[bool](l.ctx, l, "Leader.EndTurn", ticket) // otherwise, the turn ends after maxTurnDuration
			}
		})
	}
}

// turns has the leader's queues of transactions, by key. A turn joins all its queues at
// once, so all queues have the same order, and no turns wait for each other in a circle.
type turns struct {
	mu     sync.Mutex
	queues map[string][]*turn
	held   map[Ticket]*turn // all that are in the queues
	holds  holds
}

// turn is a place in the queues of some keys.
type turn struct {
	keys   []string
	reads  spans // the keys that the turn asks to hold
	hold   *hold // nil unless the turn has begun with one
	ticket Ticket
	begun  chan struct{}
	expiry *time.Timer // nil until the turn begins
}

// await joins the queues of keys, and blocks until the turn begins. The turn holds the writes into
// reads, if that is possible then. If ctx ends first, await returns the zero Turn.
func (t *turns) await(ctx context.Context, keys []string, reads []kv.Range) Turn {
	own := &turn{keys: keys, reads: spansOf(reads), ticket: Ticket(max(1, rand.Uint64())), begun: make(chan struct{})}
	t.mu.Lock()
	t.held[own.ticket] = own
	for _, key := range keys {
		t.queues[key] = append(t.queues[key], own)
	}
	t.tryBegin(own)
	t.mu.Unlock()
	select {
	case <-own.begun:
		return Turn{Ticket: own.ticket, HasHold: own.hold != nil}
	case <-ctx.Done():
		t.release(own.ticket)
		return Turn{}
	}
}

// tryBegin begins a turn if it is the first in all its queues. The caller holds the lock.
func (t *turns) tryBegin(own *turn) {
	isBehind := func(key string) bool { return t.queues[key][0] != own }
	if own.expiry == nil && !slices.ContainsFunc(own.keys, isBehind) {
		own.expiry = time.AfterFunc(maxTurnDuration, func() { t.release(own.ticket) })
		own.hold = t.holds.begin(own.ticket, own.reads)
		close(own.begun)
	}
}

// release removes a turn from its queues, if it is still there.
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
	if own.hold != nil {
		t.holds.end(own.hold)
	}
	delete(t.held, ticket)
	for _, key := range own.keys {
		t.queues[key] = slices.DeleteFunc(t.queues[key], func(other *turn) bool { return other == own })
	}
	for _, key := range own.keys {
		if len(t.queues[key]) == 0 {
			delete(t.queues, key)
		} else {
			t.tryBegin(t.queues[key][0])
		}
	}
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

// maxTurnKeys limits the queues that one transaction joins.
const maxTurnKeys = 16

// TurnKeys returns the keys for which a transaction waits after a check has failed: the key of that
// check, and those that it has read and written. With the first alone, a transfer between two hot
// keys could lose at each of them in turn. A key that it only reads may be one that all others read
// too.
func TurnKeys(txn *kv.Txn, failed int) []string {
	keys := []string{txn.Checks[failed].Range.Key}
	for _, change := range txn.Changes[:min(len(txn.Changes), maxTurnKeys)] {
		key := string(change.Key)
		isRead := slices.ContainsFunc(txn.Checks, func(c kv.Check) bool { return c.Range.Key == key })
		if isRead && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}
