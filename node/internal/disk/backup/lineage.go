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

// Follows reports whether the backup's history contains earlier's. It must come from the same cluster or
// a descendant, and have that cluster's log at least up to earlier's last entry. A longer log from a
// lower term does not count, since it is a deposed leader's.
func (i Info) Follows(earlier Info) bool {
	own := datadir.Predecessor{Cluster: i.Cluster, Index: i.Index, Term: i.Term}
	contains := func(p datadir.Predecessor) bool {
		return p.Cluster == earlier.Cluster && p.Index >= earlier.Index && p.Term >= earlier.Term
	}
	return contains(own) || slices.ContainsFunc(i.Lineage, contains)
}
