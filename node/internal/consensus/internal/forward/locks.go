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

// MaxLockDuration limits how long one transaction can block others.
const MaxLockDuration = 250 * time.Millisecond

// A LockToken identifies a lock. Zero means no lock.
type LockToken uint64

// LockResponse is the leader's response to a LockRequest.
type LockResponse struct {
	Token   LockToken // zero if the request timed out
	HasHold bool
}

// AcquireLock blocks until the caller has locked all the given keys. It is called after a conflict
// to serialise transactions on hot keys, regardless of which node they run on. After repeated
// conflicts, the lock also blocks writes to the ranges that the transaction read.
//
// The caller must pass the token to Commit or ReleaseLock. The token is zero if the leader changes
// or the timeout expires.
func (f *Forwarder) AcquireLock(ctx context.Context, keys []string, c *Contender, timeout time.Duration) LockToken {
	resp := f.requestLock(ctx, &LockRequest{Keys: keys, Hold: c.reads, Timeout: timeout})
	if resp.HasHold {
		c.recordHold()
	}
	return resp.Token
}

// requestLock sends req to the leader and waits for the lock.
func (f *Forwarder) requestLock(ctx context.Context, req *LockRequest) LockResponse {
	ctx, cancel := context.WithTimeout(ctx, req.Timeout)
	defer cancel()

	r := f.cfg.Replica
	term := r.Raft.CurrentTerm()
	leader, remote := r.OtherLeader()

	// Give up if the node stops or the term changes.
	stop := context.AfterFunc(f.cfg.Ctx, cancel)
	defer stop()
	f.cfg.Tasks.Go(func() {
		syncs.Await(ctx, func() bool { return r.Raft.CurrentTerm() != term }, &r.Changed)
		cancel()
	})

	if !remote {
		return f.grantLock(ctx, req)
	}
	l, err := f.connect(ctx, leader, term)
	if err != nil {
		return LockResponse{}
	}
	resp, _ := call[LockResponse](ctx, l, "Leader.AcquireLock", req) // best effort; correctness doesn't depend on locks
	return resp
}

// grantLock runs on the leader and blocks until the lock is granted.
func (f *Forwarder) grantLock(ctx context.Context, req *LockRequest) LockResponse {
	resp := f.locks.await(ctx, req.Keys, req.Hold)
	if resp.HasHold {
		// The transaction needs to see any writes that were already in flight when the hold
		// started, so commit a tick as a barrier. If that fails, the transaction will just conflict
		// again.
		_, _ = f.cfg.Propose(ctx, &kv.Command{Op: kv.OpTick})
	}
	return resp
}

// ReleaseLock releases an unused lock. It does not wait for the leader to respond.
func (f *Forwarder) ReleaseLock(token LockToken) {
	f.locks.release(token)

	term := f.cfg.Replica.Raft.CurrentTerm()
	if leader, remote := f.cfg.Replica.OtherLeader(); remote {
		f.cfg.Tasks.Go(func() {
			if l, err := f.connect(f.cfg.Ctx, leader, term); err == nil {
				// If this fails, the lock will expire after MaxLockDuration.
				_, _ = call[bool](l.ctx, l, "Leader.ReleaseLock", token)
			}
		})
	}
}

// conflictQueues holds the leader's per-key queues of transactions. A lock joins all of its queues
// atomically, so the queues are consistently ordered and cannot deadlock.
type conflictQueues struct {
	mu      sync.Mutex
	queues  map[string][]*keyLock
	byToken map[LockToken]*keyLock // every queued lock, whether or not it has been granted
	holds   holdList
}

// A keyLock is a transaction's place in the queues for its keys.
type keyLock struct {
	keys    []string
	reads   spanSet // keys for which a hold was requested
	hold    *hold   // nil unless the lock was granted with a hold
	token   LockToken
	granted chan struct{}
	expiry  *time.Timer // nil until the lock is granted
}

// await joins the queue for each key and blocks until the lock is granted. If possible, it also
// places a hold on reads. It returns the zero LockResponse if ctx is done first.
func (q *conflictQueues) await(ctx context.Context, keys []string, reads []kv.Range) LockResponse {
	lock := &keyLock{keys: keys, reads: newSpanSet(reads), token: LockToken(max(1, rand.Uint64())), granted: make(chan struct{})}

	q.mu.Lock()
	q.byToken[lock.token] = lock
	for _, key := range keys {
		q.queues[key] = append(q.queues[key], lock)
	}
	q.tryGrant(lock)
	q.mu.Unlock()

	select {
	case <-lock.granted:
		return LockResponse{Token: lock.token, HasHold: lock.hold != nil}
	case <-ctx.Done():
		q.release(lock.token)
		return LockResponse{}
	}
}

// tryGrant grants the lock if it is at the front of all its queues. q.mu must be held.
func (q *conflictQueues) tryGrant(lock *keyLock) {
	blocked := func(key string) bool { return q.queues[key][0] != lock }
	if lock.expiry == nil && !slices.ContainsFunc(lock.keys, blocked) {
		lock.expiry = time.AfterFunc(MaxLockDuration, func() { q.release(lock.token) })
		lock.hold = q.holds.acquire(lock.token, lock.reads)
		close(lock.granted)
	}
}

// release removes a lock from its queues. It is a no-op if the lock was already released.
func (q *conflictQueues) release(token LockToken) {
	q.mu.Lock()
	defer q.mu.Unlock()

	lock := q.byToken[token]
	if lock == nil {
		return
	}

	if lock.expiry != nil {
		lock.expiry.Stop()
	}
	if lock.hold != nil {
		q.holds.release(lock.hold)
	}

	delete(q.byToken, token)
	for _, key := range lock.keys {
		q.queues[key] = slices.DeleteFunc(q.queues[key], func(other *keyLock) bool { return other == lock })
	}

	for _, key := range lock.keys {
		if len(q.queues[key]) == 0 {
			delete(q.queues, key)
		} else {
			q.tryGrant(q.queues[key][0])
		}
	}
}

// firstLockedCheck returns the index of the first check in txn whose key has a queue, or -1 if
// there is none. Transactions that are read-only or would not be retried are exempt from waiting.
func (q *conflictQueues) firstLockedCheck(txn *kv.Txn) int {
	if txn == nil || !txn.Optimistic || len(txn.Changes) == 0 {
		return -1
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.IndexFunc(txn.Checks, func(c kv.Check) bool { return len(q.queues[c.Range.Key]) > 0 })
}

// maxLockKeys limits the number of queues that a transaction joins.
const maxLockKeys = 16

// LockKeys returns the keys that txn should lock after a failed check: the check's key, plus the
// keys that txn both read and wrote. If we locked only the check's key, a transfer between two hot
// keys could conflict on each of them in turn. Keys that are only read are left out, since every
// other transaction may be reading them too.
func LockKeys(txn *kv.Txn, failed int) []string {
	keys := []string{txn.Checks[failed].Range.Key}
	for _, change := range txn.Changes[:min(len(txn.Changes), maxLockKeys)] {
		key := string(change.Key)
		wasRead := slices.ContainsFunc(txn.Checks, func(c kv.Check) bool { return c.Range.Key == key })
		if wasRead && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}
