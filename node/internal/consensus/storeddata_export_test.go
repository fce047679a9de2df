package consensus

import (
	"cmp"
	"io/fs"

	"github.com/dengine/dengine/node/internal/consensus/internal/lineage"
	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// TakeSnapshot writes a snapshot of the applied state.
func (g *Group) TakeSnapshot() error { return g.components().raft.Snapshot().Error() }

// ReadFence returns the fence that is stored in d.
func ReadFence(d *datadir.Dir) (any, error) {
	f, err := lineage.ReadFence(d)
	if f == nil {
		return nil, cmp.Or(err, fs.ErrNotExist)
	}
	return *f, nil
}
