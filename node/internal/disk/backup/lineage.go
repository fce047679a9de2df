package backup

import (
	"errors"
	"slices"

	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// A Relation says what a restored cluster is to the one that was backed up.
type Relation int

// The relations that a user can choose. The zero value means that they have chosen neither.
const (
	Copy      Relation = iota + 1 // an unrelated cluster with the same data
	Successor                     // takes the original's place, and fences its nodes
)

// ErrNoRelation is returned for a cluster's backup if the user has not chosen a Relation. Either guess
// could lose writes: a successor fences the original, and a copy leaves its old nodes running.
var ErrNoRelation = errors.New("the backup belongs to a cluster, so you must say whether to copy or supersede that cluster")

// Predecessors returns the clusters that are superseded if the backup is restored with relation r.
func (i Info) Predecessors(r Relation) ([]datadir.Predecessor, error) {
	switch {
	case r == Copy, len(i.Lineage) == 0:
		return nil, nil
	case r == Successor:
		return i.Lineage, nil
	}
	return nil, ErrNoRelation
}

// Follows reports whether the backup comes from the same cluster as earlier, at no lower index, or from
// a cluster that descends from it.
func (i Info) Follows(earlier Info) bool {
	if i.Cluster == earlier.Cluster {
		return i.Index >= earlier.Index
	}
	return slices.ContainsFunc(i.Lineage, func(p datadir.Predecessor) bool { return p.Cluster == earlier.Cluster })
}
