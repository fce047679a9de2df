package forward

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/syncs"
)

// maxLockDuration is how long a transaction can make others wait.
const maxLockDuration = 250 * time.Millisecond

// LockToken identifies a lock. 0 stands for none.
type LockToken uint64

// LockResponse is the leader's response to a LockRequest.
type LockResponse struct {
	Token   LockToken // 0 if the lock was not granted in time
	HasHold bool
}

// AcquireLock blocks after a conflict until the caller has the lock on all of some keys, so that
// transactions on hot keys run one after the other, whichever node they come from. It returns 0 if
// the leader changes, or after timeout. The caller passes the token to Commit or ReleaseLock.
// After repeated conflicts, the lock also holds writes into what the transaction has read.
func (f *Forwarder) AcquireLock(ctx context.Context, keys []string, c *Contender, timeout time.Duration) LockToken {
	resp := f.requestLock(ctx, &LockRequest{Keys: keys, Hold: c.reads, Timeout: timeout})
	if resp.HasHold {
		c.noteHold()
	}
	return resp.Token
}

// requestLock passes a request to the leader, and waits for the lock.
func (f *Forwarder) requestLock(ctx context.Context, q *LockRequest) LockResponse {
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	r := f.cfg.Replica
	term := r.Raft.CurrentTerm()
	leader, isOther := r.OtherLeader()
	stop := context.AfterFunc(f.cfg.Ctx, cancel)
	defer stop()
	f.cfg.Tasks.Go(func() {
		syncs.Await(ctx, func() bool { return r.Raft.CurrentTerm() != term }, &r.Changed)
		cancel()
	})
	if !isOther {
		return f.grantLock(ctx, q)
	}
	l, err := f.connect(ctx, leader, term)
	if err != nil {
		return LockResponse{}
	}
	resp, _ := call[LockResponse](ctx, l, "Leader.AcquireLock", q) // no result depends on locks
	return resp
}

// grantLock waits at the leader until a lock is granted.
func (f *Forwarder) grantLock(ctx context.Context, q *LockRequest) LockResponse {
	resp := f.locks.await(ctx, q.Keys, q.Hold)
	if resp.HasHold {
		// Writes from before the hold may be on their way through the log, and the transaction must read
		// them. They are applied once a later entry is. An error merely means that the transaction
		// conflicts again.
		_, _ = f.cfg.Propose(ctx, &kv.Command{Op: kv.OpTick})
	}
	return resp
}

// ReleaseLock releases a lock that the caller does not use. It does not wait for the leader.
func (f *Forwarder) ReleaseLock(token LockToken) {
	f.locks.release(token)
	term := f.cfg.Replica.Raft.CurrentTerm()
	if leader, isOther := f.cfg.Replica.OtherLeader(); isOther {
		f.cfg.Tasks.Go(func() {
			if l, err := f.connect(f.cfg.Ctx, leader, term); err == nil {
				_, _ = call[bool](l.ctx, l, "Leader.ReleaseLock", token) // otherwise, the lock expires after maxLockDuration
			}
		})
	}
}

// lockQueues has the leader's queues of transactions, by key. A lock joins all its queues at
// once, so all queues have the same order, and no locks wait for each other in a cycle.
type lockQueues struct {
	mu     sync.Mutex
	queues map[string][]*keyLock
	held   map[LockToken]*keyLock // all that are in the queues
	holds  holds
}

// keyLock is a place in the queues of some keys.
type keyLock struct {
	keys    []string
	reads   spans // the keys that the lock asks to hold
	hold    *hold // nil unless the lock was granted with one
	token   LockToken
	granted chan struct{}
	expiry  *time.Timer // nil until the lock is granted
}

// await joins the queues of keys, and blocks until the lock is granted. The lock holds the writes into
// reads, if that is possible then. If ctx is done first, await returns the zero LockResponse.
func (q *lockQueues) await(ctx context.Context, keys []string, reads []kv.Range) LockResponse {
	own := &keyLock{keys: keys, reads: spansOf(reads), token: LockToken(max(1, rand.Uint64())), granted: make(chan struct{})}
	q.mu.Lock()
	q.held[own.token] = own
	for _, key := range keys {
		q.queues[key] = append(q.queues[key], own)
	}
	q.tryGrant(own)
	q.mu.Unlock()
	select {
	case <-own.granted:
		return LockResponse{Token: own.token, HasHold: own.hold != nil}
	case <-ctx.Done():
		q.release(own.token)
		return LockResponse{}
	}
}

// tryGrant grants a lock if it is the first in all its queues. The caller holds q.mu.
func (q *lockQueues) tryGrant(own *keyLock) {
	isBehind := func(key string) bool { return q.queues[key][0] != own }
	if own.expiry == nil && !slices.ContainsFunc(own.keys, isBehind) {
		own.expiry = time.AfterFunc(maxLockDuration, func() { q.release(own.token) })
		own.hold = q.holds.begin(own.token, own.reads)
		close(own.granted)
	}
}

// release removes a lock from its queues, if it is still there.
func (q *lockQueues) release(token LockToken) {
	q.mu.Lock()
	defer q.mu.Unlock()
	own := q.held[token]
	if own == nil {
		return
	}
	if own.expiry != nil {
		own.expiry.Stop()
	}
	if own.hold != nil {
		q.holds.end(own.hold)
	}
	delete(q.held, token)
	for _, key := range own.keys {
		q.queues[key] = slices.DeleteFunc(q.queues[key], func(other *keyLock) bool { return other == own })
	}
	for _, key := range own.keys {
		if len(q.queues[key]) == 0 {
			delete(q.queues, key)
		} else {
			q.tryGrant(q.queues[key][0])
		}
	}
}

// firstTaken returns the position of the first check for whose key there is a queue, or -1. A
// transaction that would not run again, or writes nothing, need not wait.
func (q *lockQueues) firstTaken(txn *kv.Txn) int {
	if txn == nil || !txn.IsOptimistic || len(txn.Changes) == 0 {
		return -1
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.IndexFunc(txn.Checks, func(c kv.Check) bool { return len(q.queues[c.Range.Key]) > 0 })
}

// maxLockKeys limits the queues that one transaction joins.
const maxLockKeys = 16

// LockKeys returns the keys for which a transaction waits after a check has failed: the key of that
// check, and those that it has read and written. With only the failed check's key, a transfer between
// two hot keys could conflict on each of them in turn. A key that it only reads may be one that all
// others read too.
func LockKeys(txn *kv.Txn, failed int) []string {
	keys := []string{txn.Checks[failed].Range.Key}
	for _, change := range txn.Changes[:min(len(txn.Changes), maxLockKeys)] {
		key := string(change.Key)
		isRead := slices.ContainsFunc(txn.Checks, func(c kv.Check) bool { return c.Range.Key == key })
		if isRead && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}
