// Package batch proposes commands to raft, combining concurrent commands into a single log entry.
package batch

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/disk/storage"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/syncs"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

const (
	// maxEntriesInFlight limits the number of log entries in flight. Additional proposals are
	// queued and batched into the next entry.
	maxEntriesInFlight = 4
	// maxDiskWait is how long an entry that has room for more commands waits for the leader's disk to
	// finish the previous append. It could not be written any sooner, and followers sync each entry
	// separately, so one larger entry commits faster than several small ones. The limit keeps a
	// stalled disk from holding proposals that raft would otherwise reject.
	maxDiskWait = 20 * time.Millisecond
	// slowCommit is the commit latency at which the Proposer falls back to one entry in flight,
	// unless the entries are full. Followers sync each append separately, so on a slow disk a write
	// would have to wait for every entry ahead of it.
	slowCommit = time.Second
	// MaxEntryCommands limits the number of commands per entry, because reads are blocked while an
	// entry is being applied.
	MaxEntryCommands = 1024
	// maxQueued is the capacity of the proposal queue.
	maxQueued = 16384
	// maxPendingBytes limits the total size of queued and in-flight proposals.
	maxPendingBytes = 64 << 20
	// maxPooledBytes is the size of the largest buffer that we reuse. It covers a full batch from the
	// Go client, along with the spare capacity that append leaves.
	maxPooledBytes = 256 << 10
)

// A proposal holds commands that were proposed together. They are already encoded, so the caller is
// free to reuse its buffers.
type proposal struct {
	Commands
	claimed atomic.Bool   // see claim
	done    chan decision // buffered; receives one decision unless the caller claims the proposal
}

// claim tries to take ownership of the proposal and reports whether it succeeded. If the Proposer
// wins, it will deliver a decision. If the caller wins because it has given up waiting, the
// commands never reach the log.
func (pr *proposal) claim() bool { return pr.claimed.CompareAndSwap(false, true) }

// reject tells the caller that a claimed proposal will not be appended to the log.
func (pr *proposal) reject(cause error) { pr.done <- decision{err: outcome.NotApplied(cause)} }

// A decision is the outcome of a proposal.
type decision struct {
	results []kv.Result // one per command; nil on error
	err     error
}

// A Proposer batches commands and appends them to the log.
//
// One goroutine (run) builds the entries, and each in-flight entry has another that waits for raft.
type Proposer struct {
	cfg  Config
	raft *raft.Raft

	queue        chan *proposal
	pendingBytes atomic.Int64  // total size of undecided proposals
	slots        chan struct{} // semaphore for in-flight entries
	slow         atomic.Bool   // the last entry took at least slowCommit
	slotFreed    syncs.Signal  // notified when a slot is released

	wg    sync.WaitGroup
	pool  sync.Pool // holds *proposal values
	clock termClock

	stopCtx    context.Context // cancelled by Stop
	abandonCtx context.Context // cancelled by Abandon

	// Stop rejects all queued and future proposals.
	Stop context.CancelFunc
	// Abandon fails all in-flight entries with an unknown outcome. Call it when raft has hung or
	// shut down, because on shutdown raft drops the entries in its channels without completing
	// their futures.
	Abandon context.CancelFunc

	CommitDuration prometheus.Histogram // time from proposing an entry to committing it
}

// Config holds a Proposer's settings and dependencies.
type Config struct {
	// MustHoldWrites reports whether appends must be paused for lack of disk space.
	MustHoldWrites func() bool
	// RefusesWrites reports whether the node rejects all writes before they reach the Proposer.
	RefusesWrites func() bool
	// AwaitWrites blocks until earlier entries are on this node's disk, or for at most the given time.
	// It is supplied by the store.
	AwaitWrites func(timeout time.Duration)
	// CheckFormat returns an error if some members may be unable to decode the operations that format
	// introduced, which is never the case up to kv.FormatShared. It is supplied by
	// reconfig.Reconfigurer.
	CheckFormat func(format uint64) error

	MaxBytes int // size limit for the commands in one entry; a larger command gets its own entry
	Log      *zap.Logger
}

// New returns a Proposer for a running raft. To shut it down, call Stop, Abandon and Wait, in that
// order.
func New(r *raft.Raft, cfg Config) *Proposer {
	p := &Proposer{
		cfg:   cfg,
		raft:  r,
		queue: make(chan *proposal, maxQueued),
		slots: make(chan struct{}, maxEntriesInFlight),
		pool:  sync.Pool{New: func() any { return &proposal{done: make(chan decision, 1)} }},
		CommitDuration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "dengine_node_commit_duration_seconds",
			Help:    "Time from proposing a log entry on this leader until it is on disk on a majority.",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2, 17), // up to 6.5 s
		}),
	}

	p.stopCtx, p.Stop = context.WithCancel(context.Background())
	p.abandonCtx, p.Abandon = context.WithCancel(context.Background())
	p.wg.Go(p.run)
	p.wg.Go(p.runClock)
	return p
}

// Propose appends a command to the log and returns its result once this node has applied it. Every
// error wraps outcome.ErrNotApplied or outcome.ErrOutcomeUnknown.
func (p *Proposer) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	// maxPendingBytes does not count spare capacity, and thousands of small writes can be waiting.
	pr := p.newProposal(min(2*len(c.Value), maxPooledBytes))
	pr.Add(c, 0)
	results, err := p.propose(ctx, pr)
	if err != nil {
		return kv.Result{}, err
	}
	return results[0], nil
}

// ProposeAll is like Propose but appends several commands together. It returns one result per
// command and leaves c empty.
func (p *Proposer) ProposeAll(ctx context.Context, c *Commands) ([]kv.Result, error) {
	pr := p.newProposal(maxPooledBytes)
	pr.Commands, *c = *c, pr.Commands // swap buffers with the caller to avoid a copy
	return p.propose(ctx, pr)
}

// newProposal returns an empty proposal, which may reuse a buffer of up to maxBytes.
func (p *Proposer) newProposal(maxBytes int) *proposal {
	pr := p.pool.Get().(*proposal)
	if cap(pr.encoded) > maxBytes {
		pr.encoded = nil
	}
	pr.Reset()
	pr.claimed.Store(false)
	return pr
}

// propose queues pr and waits for its results. It rejects commands that some member cannot decode,
// since they would block replication.
func (p *Proposer) propose(ctx context.Context, pr *proposal) ([]kv.Result, error) {
	if err := p.cfg.CheckFormat(pr.format); err != nil {
		return nil, outcome.NotApplied(err)
	}

	size := int64(len(pr.encoded))
	defer p.pendingBytes.Add(-size)
	if p.pendingBytes.Add(size) > maxPendingBytes {
		return nil, outcome.NotApplied(outcome.ErrOverloaded)
	}
	if p.stopCtx.Err() != nil {
		return nil, outcome.NotApplied(outcome.ErrClosed)
	}

	select {
	case p.queue <- pr:
	default:
		p.pool.Put(pr)
		return nil, outcome.NotApplied(outcome.ErrOverloaded)
	}

	// Now that pr is queued, we can only back out safely by claiming it first.
	select {
	case d := <-pr.done:
		p.pool.Put(pr)
		return d.results, d.err
	case <-ctx.Done():
	case <-p.stopCtx.Done():
		// run may have exited with pr still in the queue. If it did claim pr, we will still receive
		// a decision.
	}

	if pr.claim() {
		// Free the buffer, since pr may sit in the queue for a long time and no longer counts
		// towards the limit.
		pr.encoded = nil
		return nil, outcome.NotApplied(cmp.Or(context.Cause(ctx), outcome.ErrClosed))
	}

	select {
	case d := <-pr.done:
		return d.results, d.err
	case <-ctx.Done():
		return nil, outcome.Unknown(context.Cause(ctx))
	}
}

// Wait blocks until all goroutines have exited. Call Abandon first.
func (p *Proposer) Wait() { p.wg.Wait() }

// WaitInFlight blocks until all in-flight entries have completed or the timeout expires. Call Stop
// first.
func (p *Proposer) WaitInFlight(timeout time.Duration) {
	done := make(chan struct{})
	go func() { // unblocked by Abandon
		p.wg.Wait()
		close(done)
	}()

	select {
	case <-done:
	case <-time.After(timeout):
	}
}

// RejectQueued rejects all queued proposals with the given cause.
func (p *Proposer) RejectQueued(cause error) {
	for {
		select {
		case pr := <-p.queue:
			if pr.claim() {
				pr.reject(cause)
			}
		default:
			return
		}
	}
}

// run batches proposals into log entries until Stop is called.
func (p *Proposer) run() {
	var overflow *proposal // did not fit in the previous entry
	for {
		select {
		case p.slots <- struct{}{}:
		case <-p.stopCtx.Done():
			if overflow != nil {
				overflow.reject(outcome.ErrClosed)
			}
			return
		}
		if p.slow.Load() && overflow == nil {
			syncs.Await(p.stopCtx, func() bool { return len(p.slots) == 1 }, &p.slotFreed)
		}

		batch := make([]*proposal, 0, 16)
		if overflow != nil {
			batch = append(batch, overflow)
		}
		batch, overflow = p.gather(batch)
		if len(batch) == 0 {
			return
		}
		if overflow == nil {
			p.cfg.AwaitWrites(maxDiskWait)
			batch, overflow = p.gather(batch)
		}

		if err := p.awaitSpace(); err != nil {
			<-p.slots
			for _, pr := range batch {
				pr.reject(err)
			}
			continue
		}
		p.submit(batch)
	}
}

const (
	spaceTimeout      = time.Second // how long an entry may wait for disk space
	spacePollInterval = 5 * time.Millisecond
)

// awaitSpace blocks until the log is allowed to grow. After spaceTimeout, it rejects all queued
// proposals and returns an error.
func (p *Proposer) awaitSpace() error {
	for start := time.Now(); p.cfg.MustHoldWrites(); {
		if time.Since(start) > spaceTimeout {
			p.RejectQueued(storage.ErrNoSpace)
			return storage.ErrNoSpace
		}
		if !clock.Sleep(p.stopCtx, spacePollInterval) {
			return outcome.ErrClosed
		}
	}
	return nil
}

// gather adds queued proposals to batch until the entry is full or the queue is empty. If batch is
// empty, it blocks until there is at least one. It also returns any proposal that was dequeued but
// did not fit.
func (p *Proposer) gather(batch []*proposal) ([]*proposal, *proposal) {
	for len(batch) == 0 {
		select {
		case pr := <-p.queue:
			if pr.claim() {
				batch = append(batch, pr)
			}
		case <-p.stopCtx.Done():
			return nil, nil
		}
	}

	weight, count := 0, 0
	for _, pr := range batch {
		weight += pr.weight
		count += pr.count
	}

	for count < MaxEntryCommands {
		select {
		case pr := <-p.queue:
			if !pr.claim() {
				continue
			}
			weight += pr.weight
			count += pr.count
			if weight > p.cfg.MaxBytes || count > MaxEntryCommands {
				return batch, pr
			}
			batch = append(batch, pr)
		default:
			return batch, nil
		}
	}
	return batch, nil
}
