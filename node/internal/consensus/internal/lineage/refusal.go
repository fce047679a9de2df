package lineage

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"go.uber.org/zap"
)

// A node stops if it finds that its data directory is inconsistent with the cluster: the directory
// is an older copy, its log conflicts with the leader's, or it holds a successor to a cluster that
// has resumed. By the time a service manager restarts the node, the evidence may be gone: the other
// members may be down, and raft forgets which entries are committed. We therefore record the
// rejection in the directory and check for it on every start.

var errPredecessorResumed = errors.New("the cluster that this restore or recovery was meant to replace has resumed")

// rejectionFile stores the rejection in the data directory. An operator can delete it to let the
// node start again.
const rejectionFile = "refused.json"

// A rejection records why a member must not participate in its cluster.
type rejection struct {
	Member      string `json:"member"`
	Incarnation string `json:"run"`               // identifies the run that was rejected
	OlderCopy   bool   `json:"older_copy"`        // if neither this nor Yielded is set, the log conflicts with a leader's
	Yielded     bool   `json:"yielded,omitempty"` // see yieldToPredecessor
	Proof       string `json:"proof"`             // shown to the operator
}

// Reject stops the node and records the cause for future starts. cause must wrap peer.ErrOlderCopy,
// transport.ErrConflict or errPredecessorResumed. The node is stopped first in case the disk is slow,
// but Close waits for the record to be written.
func (r *Record) Reject(cause error) {
	r.rejectOnce.Do(func() {
		stored := rejection{
			Member:      r.cfg.Dir.Identity().ID,
			Incarnation: r.cfg.Incarnation,
			OlderCopy:   errors.Is(cause, peer.ErrOlderCopy),
			Yielded:     errors.Is(cause, errPredecessorResumed),
		}
		stored.Proof = strings.TrimPrefix(cause.Error(), stored.sentinel().Error()+": ")

		r.cfg.Fail(stored.explain(r.cfg.Dir.Path))
		if err := datadir.WriteJSON(r.cfg.Dir.File(rejectionFile), stored); err != nil {
			r.cfg.Log.Error("failed to record that the data directory was rejected; "+
				"do not restart this node, because it will forget the rejection", zap.Error(err))
		}
	})
}

// checkRejection returns an error if Reject stopped an earlier run and the rejection still applies.
func (g *Guard) checkRejection() error {
	var r rejection
	err := datadir.ReadJSON(g.cfg.Dir.Path, g.cfg.Dir.File(rejectionFile), &r)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	// The directory has since been recovered and now belongs to a different member.
	if r.Member != g.cfg.Dir.Identity().ID {
		return nil
	}
	// The older copy has since been overwritten by another, leaving only rejectionFile behind.
	if r.OlderCopy && !g.Port.Incarnations.Includes(r.Incarnation) {
		return nil
	}
	return r.explain(g.cfg.Dir.Path)
}

// checkNotYielded returns an error if the stopped node's directory d has yielded to its predecessor.
// Recovering it would supersede that cluster after all, and lose its writes.
func checkNotYielded(d *datadir.Dir) error {
	var r rejection
	err := datadir.ReadJSON(d.Path, d.File(rejectionFile), &r)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if r.Yielded && r.Member == d.Identity().ID {
		return r.explain(d.Path)
	}
	return nil
}

// sentinel returns the sentinel error for this kind of rejection.
func (r rejection) sentinel() error {
	switch {
	case r.OlderCopy:
		return peer.ErrOlderCopy
	case r.Yielded:
		return errPredecessorResumed
	}
	return transport.ErrConflict
}

// explain returns an error that tells the operator what happened and how to fix it.
func (r rejection) explain(dir string) error {
	advice := "Some nodes were probably started from copies of their directories, " +
		"and each side may have acknowledged writes that the other is missing. " +
		"To keep the other members' data, make sure that they are running and have a leader, " +
		"then move this directory aside and start the node with an empty one. " +
		`Only if you need this node's data instead, or they cannot elect a leader, stop all nodes and run "dengine-node recover" ` +
		"on the one whose data you want to keep"
	if r.OlderCopy {
		advice = "Move this directory aside, put the newest copy in its place and restart the node. " +
			"If there is no newer copy, or it is also rejected, keep the directory. " + datadir.DataLossAdvice
	}
	if r.Yielded {
		advice = "That cluster may have acknowledged writes that this directory is missing. " +
			"To keep them, make sure that it is running and has a leader, then move this data aside and start the node empty. " +
			"Also restart the balancers, because any that has seen this node refuses the old cluster. " +
			"Only if you want to discard them, stop that cluster's nodes, move their data aside, delete " + rejectionFile + " and start this node"
	}

	return fmt.Errorf("data directory %s: %w: %s. This is recorded in %s and applies to every later start. %s",
		dir, r.sentinel(), r.Proof, rejectionFile, advice)
}
