package roster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/election"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/role"
	"github.com/dengine/dengine/node/internal/input"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Errors of changes, in addition to those of package membership.
var (
	ErrIsMember     = errors.New("the node is already a member")
	ErrNotRestored  = errors.New("cannot restore the backup")
	ErrTooManyNames = errors.New("too many member names (limit 10,000); reuse the name of a former member")
)

// Change is a change that an operator has requested. Any node accepts it and passes it to the leader.
type Change struct {
	Add        string `json:"add,omitempty"`
	Remove     string `json:"remove,omitempty"`
	TransferTo string `json:"to,omitempty"` // without Add and Remove: the next leader; "" lets the leader choose
}

// changeResponse is the leader's response to a Change. Code is empty if the change was made.
type changeResponse struct {
	Code    string `json:"code,omitempty"`
	Message string `json:"message,omitempty"`
}

var changeRPC = peer.RPC[Change, changeResponse]{Name: "change", ResponseField: "changed"}

// changeCodes has the machine-readable code of each error. Nodes and clients use the same codes.
var changeCodes = []struct {
	err  error
	code string
}{
	{input.ErrBadInput, "bad_request"},
	{membership.ErrNotMember, "not_a_member"},
	{ErrIsMember, "is_member"},
	{membership.ErrLastVoter, "last_voter"},
	{membership.ErrNoMajority, "no_majority"},
	{membership.ErrNotSettled, "change_under_way"},
	{ErrOldVersions, "old_versions"},
	{ErrTooManyNames, "too_many_names"},
	{ErrNotRestored, "not_restored"},
	{election.ErrCannotLead, "cannot_lead"},
	{outcome.ErrNotLeader, "no_leader"},
	{outcome.ErrStarting, "starting"},
	{outcome.ErrUnknown, "outcome_unknown"},
	{outcome.ErrClosed, "shutting_down"},
	{outcome.ErrOutOfService, "out_of_service"},
}

// ChangeCode returns the code of an error, or "internal" if it has none.
func ChangeCode(err error) string {
	for _, c := range changeCodes {
		if errors.Is(err, c.err) {
			return c.code
		}
	}
	return "internal"
}

// RequestChange lets the leader make a change, and returns once the change is committed. If the
// leader changes, it asks the next one. The error is one of changeCodes.
func (r *Roster) RequestChange(ctx context.Context, req Change) error {
	for {
		err := r.askLeader(ctx, req)
		if !errors.Is(err, outcome.ErrNotLeader) || errors.Is(err, outcome.ErrUnknown) {
			return err
		}
		if !clock.Sleep(ctx, LeaderRetryPause) {
			return outcome.ErrNotLeader
		}
	}
}

// askLeader lets the current leader, which may be this node, make a change. If the error is exactly
// outcome.ErrNotLeader, the caller can try again.
func (r *Roster) askLeader(ctx context.Context, req Change) error {
	leader, isOther := r.Replica.OtherLeader()
	if !isOther {
		return r.changeAsLeader(ctx, req)
	}
	resp, err := changeRPC.Call(ctx, r.Port, string(leader), req)
	switch {
	case err != nil && ctx.Err() != nil:
		return outcome.Unknown(err)
	case err != nil: // changes are idempotent, so the caller can try again
		return outcome.ErrNotLeader
	case resp.Code == "":
		return nil
	}
	for _, c := range changeCodes {
		if c.code == resp.Code {
			err = c.err
		}
	}
	if err == outcome.ErrNotLeader || err == outcome.ErrClosed { // the leader is stopping, not this node
		return outcome.ErrNotLeader
	}
	return leaderError{err, resp.Message}
}

// leaderError is an error of the leader, with the leader's text. It unwraps to the error that
// belongs to the code.
type leaderError struct {
	cause error
	text  string
}

func (e leaderError) Error() string { return e.text }
func (e leaderError) Unwrap() error { return e.cause }

// handleChange makes a change for another node.
func (r *Roster) handleChange(_ membership.Self, req Change) (changeResponse, error) {
	ctx, cancel := context.WithTimeout(r.Joiner.Ctx, r.WriteTimeout)
	defer cancel()
	if err := r.changeAsLeader(ctx, req); err != nil {
		return changeResponse{Code: ChangeCode(err), Message: err.Error()}, nil
	}
	return changeResponse{}, nil
}

// changeAsLeader makes a change, or returns outcome.ErrNotLeader if this node does not lead.
func (r *Roster) changeAsLeader(ctx context.Context, req Change) error {
	if err := r.Role.OutOfService(); err != nil {
		return err
	}
	if _, leads := r.Replica.Leading(); !leads {
		return outcome.ErrNotLeader
	}
	switch {
	case req.Add != "":
		if len(r.Replica.Members().Named(req.Add)) > 0 {
			return fmt.Errorf("%s: %w", req.Add, ErrIsMember)
		}
		return r.allowName(ctx, req.Add, true)
	case req.Remove == r.Joiner.Own.Name:
		if _, err := r.surveyMembers(ctx).Removal(req.Remove); !errors.Is(err, membership.ErrLeads) {
			return err
		}
		if err := r.transfer(""); err != nil {
			return err
		}
		return outcome.ErrNotLeader // the next leader will remove this node
	case req.Remove != "":
		return r.remove(ctx, req.Remove)
	}
	return r.transfer(req.TransferTo)
}

// settleTime is how long a new leader waits for its followers before it rejects a removal because
// there is no majority.
const settleTime = time.Second

// remove removes all members with a name, and records that nodes may no longer have it. If some of
// the other members run an older version, only the member is removed: a dead member must not have
// to wait for an upgrade.
func (r *Roster) remove(ctx context.Context, name string) error {
	isRecorded := false
	for { // while a member is replaced, two members have the name
		change, err := r.change(ctx, func(s membership.State) (membership.Change, error) {
			change, err := s.Removal(name)
			// A name that was added, and that no member has yet, can also be removed.
			if err != nil && !(errors.Is(err, membership.ErrNotMember) && s.NameAllowed(name)) {
				return change, err
			}
			err = r.allowName(ctx, name, false)
			isRecorded = err == nil
			if errors.Is(err, ErrOldVersions) && change.Action == membership.Remove {
				err = nil
			}
			return change, err
		})
		mayFindMajority := errors.Is(err, membership.ErrNoMajority) && time.Since(r.Elections.ElectedAt()) < settleTime
		if mayFindMajority && clock.Sleep(ctx, LeaderRetryPause) {
			continue
		}
		if err != nil {
			return err
		}
		r.Log.Info("member removed", zap.Stringer("change", change))
		if len(r.Replica.Members().Named(name)) == 0 {
			break
		}
	}
	if isRecorded {
		return nil
	}
	// The removed member may have been the last one of an older version.
	err := r.allowName(ctx, name, false)
	if errors.Is(err, ErrOldVersions) {
		r.Log.Warn("the removed member can rejoin under the same name if its data directory is emptied",
			zap.String("name", name), zap.Error(err))
		return nil
	}
	return err
}

// transfer transfers leadership to a member, or to the best voter if to is empty. It continues if
// the client disconnects.
func (r *Roster) transfer(to string) error {
	ctx, cancel := context.WithTimeout(r.Joiner.Ctx, r.WriteTimeout)
	defer cancel()
	var target raft.ServerID
	if to != "" {
		named := r.Replica.Members().Named(to)
		if len(named) == 0 {
			return fmt.Errorf("%s: %w", to, membership.ErrNotMember)
		}
		named = slices.DeleteFunc(named, func(m membership.Server) bool { return !m.Voter })
		if len(named) == 0 {
			return fmt.Errorf("%s %w: it is a non-voting learner", to, election.ErrCannotLead)
		}
		target = raft.ServerID(named[0].ID)
		if target == r.Replica.Self {
			return nil
		}
	}
	err := r.Elections.Transfer(ctx, target)
	if errors.Is(err, raft.ErrNotLeader) {
		return outcome.ErrNotLeader
	}
	return err
}

// A member that is removed while it runs may never get the log entry about that: the leader
// withholds the entry until it is committed, and then sends the member nothing more. The removed
// node can do no harm, because the members do not vote for it. But operators must learn of the
// removal, so a node without a leader asks the others. Its own log proves nothing: in a new member's
// log, the first entries do not have it either.

// askWhetherRemoved asks all members that this node knows whether it is still a member. Only the
// response of a leader counts.
func (r *Roster) askWhetherRemoved(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, r.Port.Timeout)
	defer cancel()
	dir := r.Joiner.Dir.Path
	statusRPC.CallAll(ctx, r.Port, r.Replica.Others(), struct{}{}, func(_ string, status Status, err error) {
		isCurrentLeader := err == nil && status.IsLeader && status.Term >= r.Replica.Raft.CurrentTerm()
		if !isCurrentLeader || slices.Contains(status.Members, string(r.Replica.Self)) {
			return
		}
		reason := fmt.Sprintf("it was removed from the cluster (reported by leader %s in term %d); stop it. "+
			"To rejoin, add %s, empty its data directory %s and restart it",
			status.Name, status.Term, r.Joiner.Own.Name, dir)
		if status.IsNameTaken {
			reason = fmt.Sprintf("%s has been replaced by another data directory (reported by leader %s in term %d); delete this directory, or empty it to join as a new member",
				dir, status.Name, status.Term)
		}
		r.Role.SetOutOfService(role.Removed, reason)
	})
}

// IsCaughtUp reports, on a leader, whether a member has responded recently and lacks at most
// maxLag entries of the log.
func (r *Roster) IsCaughtUp(id raft.ServerID, term, maxLag uint64) bool {
	if id == r.Replica.Self {
		return true
	}
	index, sent := r.PeerProgress.Matched(id, term)
	return index+maxLag >= r.Replica.Raft.LastIndex() && time.Since(sent) < r.Timeouts.Heartbeat
}
