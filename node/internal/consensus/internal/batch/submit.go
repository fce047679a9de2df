package batch

import (
	"bytes"
	"errors"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// submit hands batch to raft as a single entry and waits for the outcome in the background.
func (p *Proposer) submit(batch []*proposal) {
	count := 0
	for _, pr := range batch {
		count += pr.count
	}
	entry := joinEntry(p.appendHeader(make([]byte, 0, kv.MaxHeaderBytes), count), batch)

	start := time.Now()
	future := p.raft.Apply(entry, 0)
	p.wg.Go(func() {
		err := p.await(future)
		p.slow.Store(time.Since(start) >= slowCommit)
		<-p.slots
		p.slotFreed.Notify()
		p.decide(batch, future, start, err)
	})
}

// joinEntry returns header followed by the commands of batch. It takes over the buffer of a lone proposal
// that is too large to be reused, unless that would pin much spare capacity in the log's cache.
func joinEntry(header []byte, batch []*proposal) []byte {
	if b := batch[0].encoded; len(batch) == 1 && len(b) > maxPooledBytes && cap(b)-len(b) < len(b)/16 {
		batch[0].encoded = nil
		entry := b[headerRoom-len(header):]
		copy(entry, header)
		return entry
	}

	parts := append(make([][]byte, 0, 1+len(batch)), header)
	for _, pr := range batch {
		parts = append(parts, pr.bytes())
	}
	return bytes.Join(parts, nil) // unlike make, it does not clear the memory first
}

// await waits for future and returns its error. After Abandon, it returns raft.ErrRaftShutdown
// instead, leaking the goroutine that is waiting for raft.
func (p *Proposer) await(future raft.ApplyFuture) error {
	result := make(chan error, 1)
	go func() { result <- future.Error() }()
	select {
	case err := <-result:
		return err
	case <-p.abandonCtx.Done():
		return raft.ErrRaftShutdown
	}
}

// decide delivers an entry's outcome to each of its proposals.
func (p *Proposer) decide(batch []*proposal, future raft.ApplyFuture, start time.Time, err error) {
	var res fsm.ApplyResult
	if err == nil {
		res = future.Response().(fsm.ApplyResult)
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

	p.CommitDuration.Observe(res.Start.Sub(start).Seconds())
	results := res.Results
	for _, pr := range batch {
		n := pr.count // the caller may reuse pr as soon as we send the decision
		pr.done <- decision{results: results[:n:n]}
		results = results[n:]
	}
}

// appendHeader appends the header for an entry with n commands.
func (p *Proposer) appendHeader(b []byte, n int) []byte {
	term := p.raft.CurrentTerm()
	now := clock.Now()
	return kv.AppendEntry(b, term, uint64(p.clock.elapsed(term, now)), uint64(now.UnixMicro()), n)
}

// ProposeTermStart proposes the first command of a leader's term, which puts the given limits into
// effect. It blocks until the command is applied or fails.
func (p *Proposer) ProposeTermStart(limits kv.Limits, timeout time.Duration) error {
	entry := kv.AppendCommand(p.appendHeader(nil, 1), &kv.Command{Op: kv.OpTermStart, Limits: limits})
	return p.await(p.raft.Apply(entry, timeout))
}

// applyError converts a raft error to a write outcome. If raft rejected the entry before it could
// reach any log, the write was not applied. Otherwise, the outcome is unknown.
func applyError(err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return outcome.NotApplied(outcome.ErrNotLeader)
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return outcome.NotApplied(outcome.ErrOverloaded)
	}
	return outcome.Unknown(err)
}
