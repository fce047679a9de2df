package batch

import (
	"errors"
	"testing"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/kv"
)

// A command that some member cannot decode must never reach the log, whether it is proposed alone
// or in a batch.
func TestCommandIsRejectedIfAnyMemberCannotDecodeIt(t *testing.T) {
	t.Parallel()
	errUnreadable := errors.New("n2 is running an older version")
	name := kv.Command{Op: kv.OpMemberName, Key: []byte("n4")}
	p := &Proposer{queue: make(chan *proposal, 1), cfg: Config{CheckFormat: func(format uint64) error {
		if format >= name.Op.Introduced() {
			return errUnreadable
		}
		return nil
	}}}
	p.pool.New = func() any { return &proposal{done: make(chan decision, 1)} }

	_, singleErr := p.Propose(t.Context(), &name)
	var all Commands
	all.Add(&kv.Command{Op: kv.OpPut, Key: []byte("k")}, 1<<10)
	all.Add(&name, 1<<10)
	_, batchErr := p.ProposeAll(t.Context(), &all)

	for method, err := range map[string]error{"Propose": singleErr, "ProposeAll": batchErr} {
		if !errors.Is(err, errUnreadable) {
			t.Errorf("%s returned %v for an unsupported command, want the error from CheckFormat", method, err)
		}
		if !errors.Is(err, outcome.ErrNotApplied) {
			t.Errorf("%s returned %v for an unsupported command, want ErrNotApplied", method, err)
		}
	}
	if len(p.queue) > 0 {
		t.Error("the proposer queued a command that a member cannot decode, want an empty queue")
	}
}
