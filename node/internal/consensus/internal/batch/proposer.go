// Package batch proposes commands to raft. Commands that arrive at the same time share a log entry.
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
	// entriesInFlight is how many log entries may be in flight at a time. Further proposals wait, and
	// share the next entry. With few clients, no proposal ever waits.
	entriesInFlight = 4
	// slowCommit is the commit latency at which the Proposer drops to one entry in flight, unless
	// entries are full. A follower syncs each append separately. So on its slow disk, a write would
	// wait for all entries before its own.
	slowCommit = time.Second
	// MaxEntryCommands is the greatest number of commands in an entry. Reads wait while an entry is
	// applied.
	MaxEntryCommands = 1024
	// maxWaiting is how many proposals may wait for an entry.
	maxWaiting = 16384
	// maxWaitingBytes is the total size of the proposals that wait or are in flight.
	maxWaitingBytes = 64 << 20
	// maxPooledBytes is the size of the largest buffer that is reused.
	maxPooledBytes = 64 << 10
)

// proposal has commands that were proposed together. They are already encoded, so the caller may
// reuse its buffers at any time.
type proposal struct {
	Commands
	claimed atomic.Bool   // see claim
	done    chan decision // buffered; gets one decision, unless the caller has claimed the proposal
}

// claim reports whether the proposal was not claimed before. If the Proposer claims it first, it
// gets a decision. If the caller does, because it no longer waits, the commands never enter the
// log.
func (pr *proposal) claim() bool { return pr.claimed.CompareAndSwap(false, true) }

// reject tells the caller that a claimed proposal will not enter the log.
func (pr *proposal) reject(why error) { pr.done <- decision{err: outcome.NotApplied(why)} }

// decision is the outcome of a proposal.
type decision struct {
	results []kv.Result // one for each command; nil after an error
	err     error
}

// Proposer puts commands into the log.
//
// Goroutines: run fills the entries, and another one for each entry in flight waits for raft.
type Proposer struct {
	cfg     Config
	raft    *raft.Raft
	queue   chan *proposal
	pending atomic.Int64  // bytes of the proposals that have no decision yet
	slots   chan struct{} // has one element for each entry in flight
	isSlow  atomic.Bool   // the last entry has taken slowCommit or longer
	decided syncs.Signal  // notified when an entry has left its slot
	wg      sync.WaitGroup
	pool    sync.Pool // of proposals
	clock   termClock

	running  context.Context // cancelled by Stop
	awaiting context.Context // cancelled by Abandon

	// Stop rejects the proposals that are in no entry yet, and all later ones.
	Stop context.CancelFunc
	// Abandon gives all entries in flight an unknown outcome. Call it when raft has shut down or
	// hangs: raft drops the entries in its channels when it shuts down, and never responds to them.
	Abandon context.CancelFunc

	CommitDuration prometheus.Histogram // from the proposal of an entry until it is committed
}

// Config has what a Proposer needs from its node.
type Config struct {
	MustHoldWrites func() bool // reports whether the log must not grow for the moment
	// CheckFormat returns an error if the state does not have a format yet. Some members could then
	// not read an operation that the format introduced.
	CheckFormat func(format uint64) error
	MaxBytes    int // of the commands in one entry; a longer command is alone in its entry
	Log         *zap.Logger
}

// New returns a Proposer for a running raft. To stop it, call Stop, Abandon and Wait, in this order.
func New(r *raft.Raft, cfg Config) *Proposer {
	p := &Proposer{
		cfg:   cfg,
		raft:  r,
		queue: make(chan *proposal, maxWaiting),
		slots: make(chan struct{}, entriesInFlight),
		pool:  sync.Pool{New: func() any { return &proposal{done: make(chan decision, 1)} }},
		CommitDuration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "dengine_node_commit_duration_seconds",
			Help:    "Time from proposing a log entry on this leader until it is on disk on a majority.",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2, 17), // to 6.5 s
		}),
	}
	p.running, p.Stop = context.WithCancel(context.Background())
	p.awaiting, p.Abandon = context.WithCancel(context.Background())
	p.wg.Go(p.run)
	return p
}

// Propose puts a command in the log, and returns its result once this node has applied it. Every
// error wraps outcome.ErrNotApplied or outcome.ErrUnknown.
func (p *Proposer) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	var one Commands
	one.Add(c, 0)
	results, err := p.ProposeAll(ctx, &one)
	if err != nil {
		return kv.Result{}, err
	}
	return results[0], nil
}

// ProposeAll is Propose for several commands, which enter the log together. It returns a result for
// each, and leaves c empty. All proposals pass through here. ProposeAll rejects those that some
// member cannot read, since their entry would block the log.
func (p *Proposer) ProposeAll(ctx context.Context, c *Commands) ([]kv.Result, error) {
	pr := p.pool.Get().(*proposal)
	if cap(pr.encoded) > maxPooledBytes {
		pr.encoded = nil
	}
	pr.claimed.Store(false)
	// The swap avoids a copy: the proposal takes the commands, and the caller gets the pooled buffer.
	pr.Commands, *c = *c, pr.Commands
	c.Reset()
	if err := p.cfg.CheckFormat(pr.format); err != nil {
		return nil, outcome.NotApplied(err)
	}
	size := int64(len(pr.encoded))
	defer p.pending.Add(-size)
	if p.pending.Add(size) > maxWaitingBytes {
		return nil, outcome.NotApplied(outcome.ErrOverloaded)
	}
	if p.running.Err() != nil {
		return nil, outcome.NotApplied(outcome.ErrClosed)
	}
	select {
	case p.queue <- pr:
	default:
		p.pool.Put(pr)
		return nil, outcome.NotApplied(outcome.ErrOverloaded)
	}
	// From here on, the claim decides whether giving up is safe.
	select {
	case d := <-pr.done:
		p.pool.Put(pr)
		return d.results, d.err
	case <-ctx.Done():
	case <-p.running.Done():
		// run may have returned while pr was in the queue. If run has claimed pr, pr still gets a
		// decision.
	}
	if pr.claim() {
		pr.encoded = nil // pr may stay in the queue for a long time, and its bytes are no longer counted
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

// WaitInFlight blocks until all entries in flight have an outcome, or limit has passed. Call Stop
// first.
func (p *Proposer) WaitInFlight(limit time.Duration) {
	settled := make(chan struct{})
	go func() { // exits after Abandon at the latest
		p.wg.Wait()
		close(settled)
	}()
	select {
	case <-settled:
	case <-time.After(limit):
	}
}

// RejectWaiting rejects the proposals that are in no entry yet, with a reason.
func (p *Proposer) RejectWaiting(why error) {
	for {
		select {
		case pr := <-p.queue:
			if pr.claim() {
				pr.reject(why)
			}
		default:
			return
		}
	}
}

// run fills entries until Stop is called.
func (p *Proposer) run() {
	var held *proposal // did not fit in the previous entry
	for {
		select {
		case p.slots <- struct{}{}:
		case <-p.running.Done():
			if held != nil {
				held.reject(outcome.ErrClosed)
			}
			return
		}
		if p.isSlow.Load() && held == nil {
			syncs.Await(p.running, func() bool { return len(p.slots) == 1 }, &p.decided)
		}
		batch := make([]*proposal, 0, 16)
		if held != nil {
			batch = append(batch, held)
		}
		batch, held = p.gather(batch)
		if len(batch) == 0 {
			return
		}
		if err := p.awaitRoom(); err != nil {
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
	roomTimeout = time.Second          // how long an entry waits for room in the log
	roomPoll    = 5 * time.Millisecond // how often awaitRoom checks
)

// awaitRoom blocks until the log may grow. After roomTimeout it returns an error, and rejects all
// waiting proposals.
func (p *Proposer) awaitRoom() error {
	for began := time.Now(); p.cfg.MustHoldWrites(); {
		if time.Since(began) > roomTimeout {
			p.RejectWaiting(storage.ErrNoRoom)
			return storage.ErrNoRoom
		}
		if !clock.Sleep(p.running, roomPoll) {
			return outcome.ErrClosed
		}
	}
	return nil
}

// gather fills a batch with the waiting proposals, up to the limits of an entry. If the batch is
// empty, gather first waits for a proposal. The second result is a proposal that was taken but did
// not fit, or nil.
func (p *Proposer) gather(batch []*proposal) ([]*proposal, *proposal) {
	for len(batch) == 0 {
		select {
		case pr := <-p.queue:
			if pr.claim() {
				batch = append(batch, pr)
			}
		case <-p.running.Done():
			return nil, nil
		}
	}
	weight := batch[0].weight
	count := batch[0].count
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
