package roster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/election"
	"github.com/dengine/dengine/node/internal/consensus/membership"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/dengine/dengine/node/internal/consensus/replica"
	"github.com/dengine/dengine/node/internal/consensus/role"
	"github.com/dengine/dengine/node/internal/input"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Errors of changes, in addition to those of package membership.
var (
	ErrIsMember     = errors.New("the node is a member already")
	ErrNotRestored  = errors.New("the backup cannot be restored")
	ErrTooManyNames = errors.New("too many member names (limit 10,000): reuse the name of an earlier member")
)

// Change is a change that an operator has requested. Any node accepts it and passes it to the leader.
type Change struct {
	Add    string `json:"add,omitempty"`
	Remove string `json:"remove,omitempty"`
	To     string `json:"to,omitempty"` // without Add and Remove: the next leader; "" lets the leader choose
}

// changeAnswer is the leader's response to a Change. Code is empty if the change was made.
type changeAnswer struct {
	Code    string `json:"code,omitempty"`
	Message string `json:"message,omitempty"`
}

var askChange = peer.Question[Change, changeAnswer]{Asks: "change", Answers: "changed"}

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
	{replica.ErrNotLeader, "no_leader"},
	{replica.ErrStarting, "starting"},
	{replica.ErrUnknown, "outcome_unknown"},
	{replica.ErrClosed, "shutting_down"},
	{replica.ErrOutOfService, "out_of_service"},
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

// RequestChange lets the leader make a change, and returns once the change is committed. If the leader changes, it asks the
// next one. The error is one of changeCodes.
func (r *Roster) RequestChange(ctx context.Context, q Change) error {
	for {
		err := r.askLeader(ctx, q)
		if !errors.Is(err, replica.ErrNotLeader) || errors.Is(err, replica.ErrUnknown) {
			return err
		}
		if !clock.Sleep(ctx, LeaderPause) {
			return replica.ErrNotLeader
		}
	}
}

// askLeader lets the current leader, which may be this node, make a change. If the error is exactly replica.ErrNotLeader,
// the caller can try again.
func (r *Roster) askLeader(ctx context.Context, q Change) error {
	leader, other := r.OtherLeader()
	if !other {
		return r.changeAsLeader(ctx, q)
	}
	a, err := askChange.Ask(ctx, r.Port, string(leader), q)
	switch {
	case err != nil && ctx.Err() != nil:
		return replica.Unknown(err)
	case err != nil: // changes are idempotent, so the caller can try again
		return replica.ErrNotLeader
	case a.Code == "":
		return nil
	}
	for _, c := range changeCodes {
		if c.code == a.Code {
			err = c.err
		}
	}
	if err == replica.ErrNotLeader || err == replica.ErrClosed { // the leader is stopping, not this node
		return replica.ErrNotLeader
	}
	return leaderError{err, a.Message}
}

// leaderError is an error of the leader, with the leader's text. It unwraps to the error that belongs to the code.
type leaderError struct {
	cause error
	text  string
}

func (e leaderError) Error() string { return e.text }
func (e leaderError) Unwrap() error { return e.cause }

// answerChange makes a change for another node.
func (r *Roster) answerChange(_ membership.Self, q Change) (changeAnswer, error) {
	ctx, cancel := context.WithTimeout(r.Joiner.Ctx, r.WriteTimeout)
	defer cancel()
	if err := r.changeAsLeader(ctx, q); err != nil {
		return changeAnswer{Code: ChangeCode(err), Message: err.Error()}, nil
	}
	return changeAnswer{}, nil
}

// changeAsLeader makes a change, or returns replica.ErrNotLeader if this node does not lead.
func (r *Roster) changeAsLeader(ctx context.Context, q Change) error {
	if err := r.Role.OutOfService(); err != nil {
		return err
	}
	if _, leads := r.Leading(); !leads {
		return replica.ErrNotLeader
	}
	switch {
	case q.Add != "":
		if len(r.Members().Named(q.Add)) > 0 {
			return fmt.Errorf("%s: %w", q.Add, ErrIsMember)
		}
		return r.allowName(ctx, q.Add, true)
	case q.Remove == r.Joiner.Own.Name:
		if _, err := r.state(ctx).Removal(q.Remove); !errors.Is(err, membership.ErrLeads) {
			return err
		}
		if err := r.transfer(""); err != nil {
			return err
		}
		return replica.ErrNotLeader // the next leader will remove this node
	case q.Remove != "":
		return r.remove(ctx, q.Remove)
	}
	return r.transfer(q.To)
}

// settleTime is how long a new leader waits for its followers before it rejects a removal because there is no majority.
const settleTime = time.Second

// remove removes all members with a name, and records that nodes may no longer have it. If some of the other members run
// an older version, only the member is removed: a dead member must not have to wait for an upgrade.
func (r *Roster) remove(ctx context.Context, name string) error {
	recorded := false
	for { // while a member is replaced, two members have the name
		change, err := r.change(ctx, func(s membership.State) (membership.Change, error) {
			change, err := s.Removal(name)
			// A name that was added, and that no member has yet, can also be removed.
			if err != nil && !(errors.Is(err, membership.ErrNotMember) && s.NameAllowed(name)) {
				return change, err
			}
			err = r.allowName(ctx, name, false)
			recorded = err == nil
			if errors.Is(err, ErrOldVersions) && change.Action == membership.Remove {
				err = nil
			}
			return change, err
		})
		if errors.Is(err, membership.ErrNoMajority) && time.Since(r.Elections.ElectedAt()) < settleTime && clock.Sleep(ctx, LeaderPause) {
			continue
		}
		if err != nil {
			return err
		}
		r.Log.Info("member removed", zap.Stringer("change", change))
		if len(r.Members().Named(name)) == 0 {
			break
		}
	}
	if recorded {
		return nil
	}
	err := r.allowName(ctx, name, false) // the removed member may have been the last one of an older version
	if errors.Is(err, ErrOldVersions) {
		r.Log.Warn("a node with the name of the removed member can join again if its data directory is emptied", zap.String("name", name), zap.Error(err))
		return nil
	}
	return err
}

// transfer transfers leadership to a member, or to the best voter if to is empty. It continues if the client disconnects.
func (r *Roster) transfer(to string) error {
	ctx, cancel := context.WithTimeout(r.Joiner.Ctx, r.WriteTimeout)
	defer cancel()
	var target raft.ServerID
	if to != "" {
		named := r.Members().Named(to)
		if len(named) == 0 {
			return fmt.Errorf("%s: %w", to, membership.ErrNotMember)
		}
		named = slices.DeleteFunc(named, func(m membership.Server) bool { return !m.Voter })
		if len(named) == 0 {
			return fmt.Errorf("%s %w: it is a learner, which has no vote", to, election.ErrCannotLead)
		}
		if target = raft.ServerID(named[0].ID); target == r.Self {
			return nil
		}
	}
	err := r.Elections.Transfer(ctx, target)
	if errors.Is(err, raft.ErrNotLeader) {
		return replica.ErrNotLeader
	}
	return err
}

// A member that is removed while it runs may never get the log entry about that: the leader withholds the entry until it is
// committed, and then sends the member nothing more. The removed node can do no harm, because the members do not vote for
// it. But operators must learn of the removal, so a node without a leader asks the others. Its own log is no proof: in a new
// member's log, the first entries do not have it either.

// askWhetherRemoved asks all members that this node knows whether it is still a member. Only the response of a leader counts.
func (r *Roster) askWhetherRemoved(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, r.Port.Timeout)
	defer cancel()
	dir, name := r.Joiner.Dir.Path, r.Joiner.Own.Name
	askStatus.AskAll(ctx, r.Port, r.Others(), struct{}{}, func(_ string, a Status, err error) {
		switch {
		case err != nil || !a.Leads || r.Raft.CurrentTerm() > a.Term || slices.Contains(a.Members, string(r.Self)):
		case a.Taken:
			r.Role.SetOutOfService(role.Removed, fmt.Sprintf("another data directory has taken the place of %s, as leader %s reports in term %d: delete it, or empty it to join as a new member",
				dir, a.Name, a.Term))
		default:
			r.Role.SetOutOfService(role.Removed, fmt.Sprintf("it was removed from the cluster, as leader %s reports in term %d: stop it. To let it join again, add %s, "+
				"empty its data directory %s and start it", a.Name, a.Term, name, dir))
		}
	})
}

// CaughtUpWith reports, on a leader, whether a member has responded recently and lacks at most a few entries of the log.
func (r *Roster) CaughtUpWith(id raft.ServerID, term, few uint64) bool {
	if id == r.Self {
		return true
	}
	index, sent := r.Contact.Matched(id, term)
	return index+few >= r.Raft.LastIndex() && time.Since(sent) < r.Heartbeat
}
