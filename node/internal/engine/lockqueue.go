package engine

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/kv"
)

// Clients that wait for the same lock form a queue on each node, so that a release wakes only one
// of them. The queues only decide when a read returns, and never who gets the lock.
// docs/internals/state.md describes the data flow and the failure modes.
//
// Each queue has one goroutine, which belongs to the engine.Node. The first waiter starts it, and
// it exits when it finds the queue empty after a turn. Polls wait on their own connections'
// goroutines.

const (
	// These bound Waiter.Claim.
	minClaim = 20 * time.Millisecond
	maxClaim = consensus.MaxLockDuration

	// turnTimeout is how long a node waits for the other nodes' turns before it goes ahead anyway.
	turnTimeout = 8 * consensus.MaxLockDuration

	// idleDelayPerQueue limits a node to 500 turns per second on keys that remain held. After such a
	// turn, a queue waits this long for every queue on the node, or until its key is absent.
	idleDelayPerQueue = 2 * time.Millisecond
	maxIdleDelay      = 5 * time.Second
)

// A Waiter describes a client that wants to create a key as soon as it is absent.
type Waiter struct {
	Key    string
	Ticket ETag          // waiters with lower tickets go first
	Claim  time.Duration // how long the client needs to create the key
}

// AwaitVacancy queues w, and blocks until the key is absent and w is next. It returns early with
// context.Cause(ctx) if ctx is done, ErrClosed if the node stops, or ErrInterrupted if interrupt is
// closed.
func (n *Node) AwaitVacancy(ctx context.Context, w Waiter, interrupt <-chan struct{}) error {
	queued := &queuedWaiter{Waiter: w, woken: make(chan struct{})}
	if created := n.queues.join(queued); created {
		n.tasks.Go(func() { n.serveQueue(w.Key) })
	}
	defer n.queues.leave(queued)

	select {
	case <-queued.woken:
		return nil
	case <-interrupt:
		return consensus.ErrInterrupted
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-n.Done():
		return consensus.ErrClosed
	}
}

// serveQueue runs until the key's queue is empty or the node stops. A turn is completed even if all
// the waiters leave, because the leader would not learn that the request for it was cancelled.
func (n *Node) serveQueue(key string) {
	ctx := n.Context()
	for ctx.Err() == nil && !n.queues.removeIfEmpty(key) {
		n.expireIfOverdue(ctx, key)
		if n.takeTurn(ctx, key) || n.queues.waiting(key) == 0 {
			continue
		}

		delay := min(time.Duration(n.queues.count.Load())*idleDelayPerQueue, maxIdleDelay)
		idleCtx, cancel := context.WithTimeout(ctx, delay)
		n.awaitAbsent(idleCtx, key)
		cancel()
	}
}

// takeTurn waits for the other nodes that have a queue for the key, and then offers the key to this
// node's waiters whenever it is absent. It reports whether it made any offers.
func (n *Node) takeTurn(ctx context.Context, key string) (offered bool) {
	turn := n.Group.NewNamedLock("\x00queue/" + key) // transactions lock keys under their own names
	turn.Acquire(ctx, turnTimeout)
	defer turn.Release()

	// A random limit keeps the turns from falling into step with a lock's regular hand-overs.
	turnCtx, cancel := context.WithTimeout(ctx, rand.N(consensus.MaxLockDuration))
	defer cancel()

	// Catch up first, because the previous turn has probably filled the vacancy that we last saw.
	if err := n.Group.AwaitReadIndex(ctx); err != nil {
		clock.Sleep(ctx, retryDelay)
		return false
	}

	// Serve as many waiters as are already here, so that a longer queue gets a larger share.
	for range n.queues.waiting(key) {
		if offered {
			n.followLeader(turnCtx, key)
		}
		if !n.awaitAbsent(turnCtx, key) {
			break
		}

		n.offer(ctx, key)
		offered = true
		if turnCtx.Err() != nil || n.queues.waiting(key) == 0 {
			break
		}
	}
	return offered
}

// expireIfOverdue frees a lock that is stuck in a burst of expiring keys. A write that names the key
// removes it, but the waiters don't write until it is gone.
func (n *Node) expireIfOverdue(ctx context.Context, key string) {
	item, _, _, now := n.state.Get([]byte(key))
	if item.Deadline == 0 || item.Deadline > now {
		return
	}

	check := kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Checks: []kv.Check{{Range: kv.Range{Key: key}}}}}
	_, _ = n.Group.Commit(ctx, &check, nil) // if this fails, the next turn tries again
}

// followLeader keeps asking the leader for its commit index for a moment, or until the key is absent.
// On a busy log, a follower would otherwise learn of a quick release only after CommitTimeout.
func (n *Node) followLeader(ctx context.Context, key string) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.CommitTimeout)
	defer cancel()

	for n.Group.Check(consensus.Leading) != nil && n.exists(key) {
		if ctx.Err() != nil || n.Group.AwaitReadIndex(ctx) != nil {
			return
		}
	}
}

func (n *Node) exists(key string) bool {
	_, found, _, _ := n.state.Get([]byte(key))
	return found
}

// awaitAbsent blocks until the key is absent, and returns false if ctx is done first.
func (n *Node) awaitAbsent(ctx context.Context, key string) bool {
	for {
		item, found, _, _ := n.state.Get([]byte(key))
		if !found {
			return true
		}

		seen := kv.Check{Range: kv.Range{Key: key}, Summary: kv.Summary{Count: 1, Rev: item.Rev}}
		if _, err := n.state.AwaitChange(ctx, []kv.Check{seen}, nil); err != nil {
			return false
		}
	}
}

// offer wakes waiters until the key is written or none are left. A waiter that doesn't write it in
// time has probably gone, and so may many others, so each round wakes twice as many as the last.
func (n *Node) offer(ctx context.Context, key string) {
	// Comparing states would miss a holder that came and went before we looked.
	written, unsubscribe := n.state.Subscribe(key)
	defer unsubscribe()
	if n.exists(key) {
		return
	}

	for limit := 1; ; {
		woken, claim := n.queues.wake(key, limit)
		if woken == 0 {
			return
		}
		limit = 2 * woken

		select {
		case <-time.After(min(max(claim, minClaim), maxClaim)):
		case <-written:
			return
		case <-ctx.Done():
			return
		}
	}
}

// lockQueues holds each key's waiters in ticket order. A key has an entry for as long as serveQueue
// is running for it.
type lockQueues struct {
	count atomic.Int64 // len(byKey), so that most reads can skip the mutex

	mu    sync.Mutex
	byKey map[string][]*queuedWaiter
}

type queuedWaiter struct {
	Waiter
	woken chan struct{}
}

// join inserts w after the waiters with the same or a lower ticket, and reports whether it created
// the queue.
func (q *lockQueues) join(w *queuedWaiter) (created bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	queue, exists := q.byKey[w.Key]
	i := len(queue)
	for i > 0 && queue[i-1].Ticket > w.Ticket {
		i--
	}
	q.byKey[w.Key] = slices.Insert(queue, i, w)
	q.count.Store(int64(len(q.byKey)))
	return !exists
}

// leave removes w, unless wake already has.
func (q *lockQueues) leave(w *queuedWaiter) {
	q.mu.Lock()
	defer q.mu.Unlock()

	select {
	case <-w.woken:
	default:
		q.byKey[w.Key] = slices.DeleteFunc(q.byKey[w.Key], func(other *queuedWaiter) bool { return other == w })
	}
}

// wake wakes and removes up to limit waiters from the front of the queue. It returns their number
// and their longest claim.
func (q *lockQueues) wake(key string, limit int) (woken int, claim time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()

	queue := q.byKey[key]
	woken = min(limit, len(queue))
	for _, w := range queue[:woken] {
		claim = max(claim, w.Claim)
		close(w.woken)
	}
	q.byKey[key] = queue[woken:]
	return woken, claim
}

// removeIfEmpty removes the key's queue if it has no waiters, and reports whether it did.
func (q *lockQueues) removeIfEmpty(key string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()

	if len(q.byKey[key]) > 0 {
		return false
	}
	delete(q.byKey, key)
	q.count.Store(int64(len(q.byKey)))
	return true
}

// waiting returns the number of waiters for the key that have not been woken.
func (q *lockQueues) waiting(key string) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.byKey[key])
}

// has reports whether the key has a queue. The queue may be empty, for example while its last waiter
// is creating the key.
func (q *lockQueues) has(key string) bool {
	if q.count.Load() == 0 {
		return false
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	_, exists := q.byKey[key]
	return exists
}
