package engine

import (
	"context"
	"fmt"
	"io"

	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/kv"
)

// Backup writes the state at one moment to w. The state includes every write that was acknowledged
// before the call. Writes continue meanwhile. Apart from the values that they replace, Backup needs
// little memory.
func (n *Node) Backup(ctx context.Context, w io.Writer) error {
	if w == nil {
		return fmt.Errorf("backup: %w: the writer is nil", ErrBadInput)
	}
	view, err := n.newestState(ctx)
	if err != nil {
		return err
	}
	return backup.Write(ctx, w, n.dir.Identity().Lineage(), view)
}

// newestState returns a state that includes every write that was acknowledged before the call.
func (n *Node) newestState(ctx context.Context) (*kv.View, error) {
	if err := n.awaitState(ctx, ReadOptions{Level: Linearizable}); err != nil {
		return nil, err
	}
	return n.fsm.View(), nil
}
