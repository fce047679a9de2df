package consensus

import "github.com/dengine/dengine/node/internal/disk/datadir"

// TakeSnapshot writes a snapshot of the applied state.
func (g *Group) TakeSnapshot() error { return g.components().raft.Snapshot().Error() }

// ReadFence returns the fence that is stored in d.
func ReadFence(d *datadir.Dir) (any, error) {
	var f fence
	err := datadir.ReadJSON(d.Path, d.File(fenceFile), &f)
	return f, err
}
