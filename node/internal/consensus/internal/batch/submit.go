package batch

import (
	"errors"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// submit passes one entry to raft, and starts a goroutine that waits for its outcome.
func (p *Proposer) submit(batch []*proposal) {
	size := kv.MaxHeaderBytes
	count := 0
	for _, pr := range batch {
		size += len(pr.encoded)
		count += pr.count
	}
	entry := p.appendHeader(make([]byte, 0, size), count)
	for _, pr := range batch {
		entry = append(entry, pr.encoded...)
	}
	began := time.Now()
	future := p.raft.Apply(entry, 0)
	p.wg.Go(func() {
		err := p.await(future)
		p.isSlow.Store(time.Since(began) >= slowCommit)
		<-p.slots
		p.decided.Notify()
		p.decide(batch, future, began, err)
	})
}

// await returns the error of a future, or raft.ErrRaftShutdown after Abandon. In that case it
// leaves a goroutine behind that waits for raft.
func (p *Proposer) await(future raft.ApplyFuture) error {
	result := make(chan error, 1)
	go func() { result <- future.Error() }()
	select {
	case err := <-result:
		return err
	case <-p.awaiting.Done():
		return raft.ErrRaftShutdown
	}
}

// decide gives each proposal of an entry its outcome.
func (p *Proposer) decide(batch []*proposal, future raft.ApplyFuture, began time.Time, err error) {
	var res fsm.Applied
	if err == nil {
		res = future.Response().(fsm.Applied)
		err = res.Err
	}
	if err != nil {
		err = applyError(err)
		p.cfg.Log.Debug("failed to commit entry", zap.Int("proposals", len(batch)), zap.Error(err))
		for _, pr := range batch {
			pr.done <- decision{err: err}
		}
		return
	}
	p.CommitDuration.Observe(res.Began.Sub(began).Seconds())
	results := res.Results
	for _, pr := range batch {
		n := pr.count // the caller may reuse pr as soon as it has the decision
		pr.done <- decision{results: results[:n:n]}
		results = results[n:]
	}
}

// appendHeader appends the beginning of an entry with n commands.
func (p *Proposer) appendHeader(b []byte, n int) []byte {
	term := p.raft.CurrentTerm()
	now := clock.Now()
	return kv.AppendEntry(b, term, uint64(p.clock.elapsed(term, now)), uint64(now.UnixMicro()), n)
}

// ProposeTermStart puts the first command of a leader's term into the log. It sets the limits that
// hold from then on. ProposeTermStart returns once the command is applied or has failed.
func (p *Proposer) ProposeTermStart(limits kv.Limits, timeout time.Duration) error {
	entry := kv.AppendCommand(p.appendHeader(nil, 1), &kv.Command{Op: kv.OpTermStart, Limits: limits})
	return p.await(p.raft.Apply(entry, timeout))
}

// termClock measures the time since the first entry of the current term, on the monotonic clock.
type termClock struct {
	mu    sync.Mutex
	term  uint64
	start time.Time
}

func (t *termClock) elapsed(term uint64, now time.Time) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if term > t.term {
		t.term = term
		t.start = now
	}
	if term < t.term { // another caller has already seen a newer term
		return 0
	}
	return max(now.Sub(t.start), 0)
}

// applyError returns the outcome of a write for an error of raft. If raft rejected the entry before
// it could reach any log, the write was not applied. After any other error, the outcome is unknown.
func applyError(err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return outcome.NotApplied(outcome.ErrNotLeader)
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return outcome.NotApplied(outcome.ErrOverloaded)
	}
	return outcome.Unknown(err)
}
