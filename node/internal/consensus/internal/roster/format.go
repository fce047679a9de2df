package roster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// ErrOldVersions means that a command was rejected because not every member can read it.
var ErrOldVersions = errors.New("not every member can read this command")

// CheckFormat returns an error if the state does not have a format yet. The error wraps
// ErrOldVersions, and names the members that keep the leader from raising the format.
func (r *Roster) CheckFormat(format uint64) error {
	if r.Replica.FSM.Format.Load() >= format {
		return nil
	}
	behind, _ := r.membersWithout(format)
	if len(behind) == 0 { // until raiseFormat has run
		return ErrOldVersions
	}
	return fmt.Errorf("%w: %s; upgrade, start or remove those members first", ErrOldVersions, strings.Join(behind, ", "))
}

// membersWithout returns the members that are not known to read a format, each with the reason.
// allRespond reports whether every member has responded to this leader recently. The version of the
// others is unknown.
func (r *Roster) membersWithout(format uint64) (behind []string, allRespond bool) {
	term := r.Replica.Raft.CurrentTerm()
	allRespond = true
	for _, m := range r.Replica.Members() {
		id := raft.ServerID(m.ID)
		switch {
		case id == r.Replica.Self && kv.ReadableFormat >= format:
		case id != r.Replica.Self && time.Since(r.PeerProgress.LastAck(id, term)) > r.Timeouts.Heartbeat:
			allRespond = false
			behind = append(behind, m.Name+" is not responding")
		case id == r.Replica.Self || r.PeerProgress.ReadableFormat(id) < format:
			behind = append(behind, m.Name+" is running an older version")
		}
	}
	slices.Sort(behind)
	return behind, allRespond
}

// raiseFormat raises the format of the state to the newest one that every member can read, learners
// included. Members cannot change in the meantime, because a new member could run an older version.
func (r *Roster) raiseFormat(ctx context.Context) {
	current := r.Replica.FSM.Format.Load()
	if _, leads := r.Replica.Leading(); !leads || current >= kv.ReadableFormat {
		return
	}
	select {
	case r.changing <- struct{}{}:
		defer func() { <-r.changing }()
	case <-ctx.Done():
		return
	}
	next := uint64(kv.ReadableFormat)
	for {
		if behind, _ := r.membersWithout(next); len(behind) == 0 {
			break
		}
		next--
		if next == current {
			return
		}
	}
	// There is no deadline. Once the command may be in the log, no node with an older version may
	// join before the outcome is known.
	if _, err := r.Proposer.Propose(r.Joiner.Ctx, &kv.Command{Op: kv.OpFormat, Format: next}); err != nil {
		r.Log.Info("failed to upgrade the state format", zap.Uint64("format", next), zap.Error(err))
		return
	}
	r.Log.Info("upgraded the state format; older versions can no longer read it", zap.Uint64("format", next))
}
