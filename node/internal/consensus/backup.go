package consensus

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/dengine/dengine/node/internal/consensus/internal/fsm"
	"github.com/dengine/dengine/node/internal/consensus/internal/roster"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

// Backup is a state, with the clusters that it descends from. Package backup writes both to a file.
type Backup struct {
	State   *kv.View
	Lineage []datadir.Predecessor
}

// Backup returns a state with every write that was acknowledged before the call. Errors are those of
// Check(InService) and AwaitReadIndex. A fenced node will never have a leader to confirm its state, so
// it returns its StaleBackup.
func (g *Group) Backup(ctx context.Context) (Backup, error) {
	if g.fence.Load() != nil {
		return g.StaleBackup()
	}
	if err := g.Check(InService); err != nil {
		return Backup{}, err
	}
	if err := g.AwaitReadIndex(ctx); err != nil {
		return Backup{}, err
	}
	return Backup{g.fsm.View(), g.dir.Identity().Lineage()}, nil
}

// StaleBackup returns this node's data without asking the other members, so it needs no quorum.
// Without a leader to say which entries are committed, it applies the whole log to a copy of the
// state, as a recovery does. The result may lack acknowledged writes, and may contain writes whose
// outcome was unknown.
func (g *Group) StaleBackup() (Backup, error) {
	p := g.running.Load()
	if p == nil {
		return Backup{}, g.startingError()
	}
	state, err := g.applyWholeLog(p)
	return Backup{state, g.dir.Identity().Lineage()}, err
}

// ViewAt returns this node's state at a present or future log index, or nil: see fsm.FSM.ViewAt.
func (g *Group) ViewAt(ctx context.Context, index uint64) *kv.View { return g.fsm.ViewAt(ctx, index) }

// applyWholeLog returns a copy of the state to which all entries of the log are applied.
func (g *Group) applyWholeLog(p *parts) (*kv.View, error) {
	var failure error
	copied := fsm.New(func(err error) { failure = err })
	view := g.fsm.View()
	encoded, encoder := io.Pipe()
	go func() { // exits when Restore closes the pipe, at the latest
		_, err := view.WriteTo(encoder)
		encoder.CloseWithError(err)
	}()
	if err := copied.Restore(encoded); err != nil {
		return nil, err
	}
	last, _ := p.store.LastEntry()
	for index := view.Index() + 1; index <= last && failure == nil; index++ {
		var entry raft.Log
		err := p.store.GetLog(index, &entry)
		if errors.Is(err, raft.ErrLogNotFound) && index <= p.raft.AppliedIndex() && g.fsm.Index.Load() == view.Index() {
			continue // the entry was no command, and a snapshot covers it
		}
		if err != nil {
			return nil, fmt.Errorf("read log entry %d: %w", index, err)
		}
		if entry.Type == raft.LogCommand {
			copied.Apply(&entry)
		}
	}
	return copied.View(), failure
}

// Restore makes an empty node the only member of a new cluster, with the backup that a client has put
// into its data directory (admin.BackupFile). The other nodes then join. An error has the ChangeCode
// not_restored. If asCopy is set, the new cluster is unrelated to the one that was backed up.
func (g *Group) Restore(asCopy bool) error {
	if err := g.joiner.Restore(asCopy); err != nil {
		return fmt.Errorf("%w: %w", roster.ErrNotRestored, err)
	}
	return nil
}
