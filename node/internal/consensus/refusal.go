package consensus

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

// A node stops if it learns that its data directory does not fit the cluster: the directory is an
// older copy, or its log conflicts with the leader's. A service manager then starts the node again,
// and the proof may be gone. The member that knew of the later start may be down, and raft forgets
// which entries are committed. So the directory records the refusal, and no later start takes part.

// refusalFile is the file in the data directory that has the refusal. Operators delete it to lift one.
const refusalFile = "refused.json"

// refusal says why a member must not take part in its cluster.
type refusal struct {
	Member      string `json:"member"`
	Incarnation string `json:"run"`        // of the process that was refused
	IsOlderCopy bool   `json:"older_copy"` // otherwise, the log conflicts with a leader's
	Proof       string `json:"proof"`      // for operators
}

// refuse stops the node, and records the cause for its later starts. cause wraps peer.ErrOlderCopy or
// transport.ErrConflict. The node stops first, because the disk may be slow. Close waits for the record.
func (g *Group) refuse(cause error) {
	g.refuseOnce.Do(func() {
		r := refusal{Member: g.dir.Identity().Member, Incarnation: g.port.Incarnation, IsOlderCopy: errors.Is(cause, peer.ErrOlderCopy)}
		r.Proof = strings.TrimPrefix(cause.Error(), r.kind().Error()+": ")
		g.Fail(r.explain(g.dir.Path))
		if err := datadir.WriteJSON(g.dir.File(refusalFile), r); err != nil {
			g.log.Error("failed to record that the data directory was rejected; do not restart this node, because it will forget the rejection", zap.Error(err))
		}
	})
}

// checkRefusal returns the error with which refuse stopped an earlier run, or nil. A refusal does not
// count if the directory has been recovered since, and so belongs to another member. Nor does the refusal
// of an older copy count once another copy has overwritten it, which leaves only refusalFile behind.
func (g *Group) checkRefusal() error {
	var r refusal
	err := datadir.ReadJSON(g.dir.Path, g.dir.File(refusalFile), &r)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil || r.Member != g.dir.Identity().Member {
		return err
	}
	if r.IsOlderCopy && !g.port.Incarnations.Includes(r.Incarnation) {
		return nil
	}
	return r.explain(g.dir.Path)
}

// kind returns the error that the cause of the refusal wraps.
func (r refusal) kind() error {
	if r.IsOlderCopy {
		return peer.ErrOlderCopy
	}
	return transport.ErrConflict
}

// explain returns the error for operators, including the fix.
func (r refusal) explain(dir string) error {
	advice := "Some nodes were probably started from copies of their directories, and each side may have acknowledged writes that the other is missing. " +
		"If the other members have a leader and you want to keep their data, move this directory aside and start the node with an empty one. " +
		`Otherwise, stop all nodes and run "dengine-node recover" on the one whose data you want to keep`
	if r.IsOlderCopy {
		advice = "Move this directory aside, put the newest copy in its place and restart the node. " +
			"If there is no newer copy, or it is also rejected, keep the directory. " + datadir.AdviceAfterLoss
	}
	return fmt.Errorf("data directory %s: %w: %s. This is recorded in %s and applies to every later start. %s",
		dir, r.kind(), r.Proof, refusalFile, advice)
}
