package reconfig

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

// ErrOldVersions is returned when a command is rejected because some members cannot read it.
var ErrOldVersions = errors.New("not every member can read this command")

// requiredFormat returns the format that every member can read, and that a node must read to join.
func (r *Reconfigurer) requiredFormat() uint64 {
	return max(kv.FormatShared, r.Replica.FSM.Format.Load())
}

// CheckFormat returns an error if some member may be unable to read the given format. The
// error wraps ErrOldVersions and lists the members that are blocking the upgrade.
func (r *Reconfigurer) CheckFormat(format uint64) error {
	if format <= r.requiredFormat() {
		return nil
	}
	blockers := r.membersBlockingFormat(format)
	if len(blockers) == 0 { // upgradeFormat just hasn't run yet
		return ErrOldVersions
	}
	return fmt.Errorf("%w: %s; upgrade, start or remove those members first", ErrOldVersions, strings.Join(blockers, ", "))
}

// membersBlockingFormat returns a description of each member that is not known to support format.
// That includes members that haven't responded to this leader recently, since their version is
// unknown.
func (r *Reconfigurer) membersBlockingFormat(format uint64) []string {
	term := r.Replica.Raft.CurrentTerm()
	var blockers []string
	for _, m := range r.Replica.Members() {
		id := raft.ServerID(m.ID)
		switch {
		case id == r.Replica.Self && kv.ReadableFormat >= format:
		case id != r.Replica.Self && time.Since(r.PeerProgress.LastAck(id, term)) > r.Timeouts.Heartbeat:
			blockers = append(blockers, m.Name+" is not responding")
		case id == r.Replica.Self || r.PeerProgress.ReadableFormat(id) < format:
			blockers = append(blockers, m.Name+" is running an older version")
		}
	}

	slices.Sort(blockers)
	return blockers
}

// upgradeFormat upgrades the state to the newest format that all members, including learners, can
// read. It blocks membership changes while it runs, because a new member might be running an older
// version.
func (r *Reconfigurer) upgradeFormat(ctx context.Context) {
	current := r.Replica.FSM.Format.Load()
	if _, isLeader := r.Replica.LeaderTerm(); !isLeader || current >= kv.ReadableFormat {
		return
	}

	select {
	case r.changeLock <- struct{}{}:
		defer func() { <-r.changeLock }()
	case <-ctx.Done():
		return
	}

	next := uint64(kv.ReadableFormat)
	for {
		if blockers := r.membersBlockingFormat(next); len(blockers) == 0 {
			break
		}
		next--
		if next == current {
			return
		}
	}

	// Don't use a deadline. Once the command might be in the log, we can't let an older version
	// join until we know the outcome.
	if _, err := r.Proposer.Propose(r.Joiner.Ctx, &kv.Command{Op: kv.OpFormat, Format: next}); err != nil {
		r.Logger.Info("failed to upgrade the state format", zap.Uint64("format", next), zap.Error(err))
		return
	}
	r.Logger.Info("upgraded the state format; older versions can no longer read it", zap.Uint64("format", next))
}
