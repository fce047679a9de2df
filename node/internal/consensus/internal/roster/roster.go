// Package roster manages cluster membership. Joiner brings a node with an empty data directory into
// a cluster. On the leader, Roster admits such nodes, promotes learners, replaces members that have
// lost their data, updates addresses, and adds and removes members at an operator's request.
// The decisions are made by package membership; this package gathers their inputs and carries
// them out.
package roster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/batch"
	"github.com/dengine/dengine/node/internal/consensus/internal/election"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/replica"
	"github.com/dengine/dengine/node/internal/consensus/internal/role"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

const (
	memberCheckInterval = 250 * time.Millisecond // between two checks of the members
	LeaderRetryPause    = 50 * time.Millisecond  // between two attempts to find the leader
	progressInterval    = 10 * time.Millisecond  // between two requests for a learner's progress
)

// Roster changes the members while this node leads. On other nodes, it notices that this node was
// removed.
type Roster struct {
	Config
	changing   chan struct{} // has an element while this leader changes the members or the format
	wakeup     chan struct{} // has an element if Run must check the members now
	applicants sync.Map      // the last applicant with each name
	statuses   sync.Map      // the last status of each member, by id
	// checking has the applicants that noteApplicant checks, by name, or by id if they are members.
	// Only one check runs per applicant at a time, because any program can apply, and its connection
	// occupies a slot for the duration of the check.
	checking sync.Map
}

// Config has the dependencies and settings of a Roster.
type Config struct {
	Replica      *replica.Replica
	Timeouts     election.Timeouts
	Joiner       *Joiner
	Port         *peer.Port
	PeerProgress *transport.PeerProgress
	Elections    *election.Elections
	Proposer     *batch.Proposer
	StaysLearner bool   // this node stays a learner
	MemoryBytes  uint64 // this node's memory limit in bytes
	MaxDataBytes uint64 // the quota while this node leads; 0: it follows from the voters' memory
	WriteTimeout time.Duration
	Role         *role.Reporter
	Log          *zap.Logger
}

// New returns a Roster for a running raft. It changes members only while Run runs.
func New(cfg Config) *Roster {
	return &Roster{Config: cfg, changing: make(chan struct{}, 1), wakeup: make(chan struct{}, 1)}
}

// Handlers returns the handlers for the RPCs of other members.
func (r *Roster) Handlers() map[string]peer.Handler {
	return map[string]peer.Handler{
		statusRPC.Name: statusRPC.HandledBy(r.handleStatus),
		changeRPC.Name: changeRPC.HandledBy(r.handleChange),
	}
}

// Run checks the members regularly, and makes the changes that they need, until ctx is done.
func (r *Roster) Run(ctx context.Context) {
	tick := time.NewTicker(memberCheckInterval)
	defer tick.Stop()
	lastAsked := time.Now() // when this node last asked whether it was removed
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-r.wakeup:
		}
		// A leader stops sending appends to a member when it removes it. raft notices that only
		// after its own timeouts.
		lastAppend := r.PeerProgress.LastAppend().At
		maxSilence := max(time.Second, r.Timeouts.Heartbeat)
		switch {
		case r.Replica.Raft.State() == raft.Leader || time.Since(lastAppend) < maxSilence:
			r.Role.SetOutOfService(role.Removed, "")
		case time.Since(lastAsked) >= maxSilence:
			r.askWhetherRemoved(ctx)
			lastAsked = time.Now()
		}
		r.adjustQuota(ctx)
		r.raiseFormat(ctx)
		for r.makeNextChange(ctx) {
		}
		r.announceAddresses()
	}
}

// announceAddresses sends the leader this member's addresses if the configuration has others. A
// node with an empty log asks to join again, because the leader that admitted it may have died with
// the only log entry about that.
func (r *Roster) announceAddresses() {
	own := r.Joiner.Own
	listed, isMember := r.Replica.Members().Find(own.ID)
	isUpToDate := isMember && listed.Attributes == own.Attributes
	isUnlisted := !isMember && r.Replica.Raft.LastIndex() > 0 // removed, or still receiving the log
	if isUpToDate || isUnlisted {
		return
	}
	if _, leads := r.Replica.Leading(); leads {
		r.applicants.Store(own.Name, applicant{own, kv.ReadableFormat, clock.Now()})
		return
	}
	if leader := r.Joiner.askToJoin(); leader.Refused != "" {
		r.Log.Info("the leader refused to admit this node",
			zap.String("leader", leader.Name), zap.String("reason", leader.Refused))
	}
}

// noteApplicant records, on the leader, that a node with an empty directory wants to join, or that
// a member has new addresses. It returns the reason if the applicant may not join.
func (r *Roster) noteApplicant(address string) (refusal string) {
	s, err := membership.ParseServer(address)
	if err != nil {
		return err.Error()
	}
	members := r.Replica.Members()
	checkKey := s.ID
	if _, isMember := members.Find(s.ID); !isMember {
		checkKey = s.Name
		if !r.isExpected(s) { // only a member may move, and identify then checks its key
			rules := membership.State{Latest: members, NameAllowed: r.nameAllowed, IsExpected: r.isExpected}
			return rules.Admit(s).Error()
		}
	}
	if _, isBeingChecked := r.checking.LoadOrStore(checkKey, true); isBeingChecked {
		return "" // the applicant asks again
	}
	defer r.checking.Delete(checkKey)

	sender, readable, why := r.identify(r.Joiner.Ctx, s)
	message := peer.Join
	if r.Joiner.isFutureMember(s.Name) {
		message = peer.Grow
	}
	if sender.Check(message) != nil {
		return why
	}
	if format := r.Replica.FSM.Format.Load(); readable < format {
		return fmt.Sprintf("%s is running an older version that reads formats up to %d, but the cluster's data is in format %d; install the same version as the other members",
			s.Name, readable, format)
	}

	r.applicants.Store(s.Name, applicant{s, readable, clock.Now()})
	if sender == peer.Applicant {
		// The applicant waits for Timeout, and a host that is down never responds.
		ctx, cancel := context.WithTimeout(r.Joiner.Ctx, r.Joiner.Timeout/2)
		defer cancel()
		if err := r.surveyMembers(ctx).Admit(s); err != nil {
			refusal = err.Error()
		}
	}
	r.CheckNow()
	return refusal
}

// CheckNow makes Run check the members now, instead of at its next tick.
func (r *Roster) CheckNow() {
	select {
	case r.wakeup <- struct{}{}:
	default:
	}
}

// makeNextChange makes the next change that the members need (membership.Next), and reports whether
// it made one.
func (r *Roster) makeNextChange(ctx context.Context) bool {
	term, leads := r.Replica.Leading()
	if !leads || r.isSteady(term) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, r.WriteTimeout)
	defer cancel()
	change, err := r.change(ctx, func(s membership.State) (membership.Change, error) {
		return membership.Next(s), nil
	})
	log := r.Log.With(zap.Stringer("change", change), zap.Uint64("term", term))
	switch {
	case change.Action == membership.None:
		return false
	case err != nil:
		log.Info("membership change failed", zap.Error(err))
		return false
	}
	log.Info("membership changed")
	return true
}

// isSteady reports whether it is certain that no change is needed: there are no applicants, all members
// respond, and all are voters or permanent learners. It sends no requests.
func (r *Roster) isSteady(term uint64) bool {
	if len(r.currentApplicants()) > 0 {
		return false
	}
	for _, m := range r.Replica.Members() {
		last := r.LastStatus(m.ID)
		id := raft.ServerID(m.ID)
		mayBePromoted := !m.Voter && (!last.StaysLearner || last.Term != term)
		isSilent := id != r.Replica.Self && time.Since(r.PeerProgress.LastAck(id, term)) > r.Timeouts.Heartbeat
		if mayBePromoted || isSilent {
			return false
		}
	}
	return true
}

// change makes the change that decide returns, if any, and returns it once it is committed. Only
// one change at a time is in progress, so decide always gets the present members.
func (r *Roster) change(ctx context.Context, decide func(membership.State) (membership.Change, error)) (membership.Change, error) {
	term, leads := r.Replica.Leading()
	if !leads {
		return membership.Change{}, outcome.ErrNotLeader
	}
	select {
	case r.changing <- struct{}{}:
		defer func() { <-r.changing }()
	case <-ctx.Done():
		return membership.Change{}, membership.ErrNotSettled
	}
	change, err := decide(r.surveyMembers(ctx))
	if err != nil || change.Action == membership.None {
		return change, err
	}
	if err := r.commit(ctx, change); err != nil {
		return change, err
	}
	if change.Action == membership.Remove {
		r.PeerProgress.Forget(raft.ServerID(change.Server.ID))
	}
	if termNow, leads := r.Replica.Leading(); !leads || termNow != term {
		return change, outcome.Unknown(errors.New("this node lost leadership during the change"))
	}
	return change, nil
}

// commit passes a change to raft and waits until it is committed. raft accepts a change only after
// the previous one is committed.
func (r *Roster) commit(ctx context.Context, change membership.Change) error {
	id := raft.ServerID(change.Server.ID)
	address := raft.ServerAddress(change.Server.Address())
	enqueueTimeout := r.Port.Timeout / 2
	done := make(chan error, 1)
	go func() { // exits when this node loses its leadership, at the latest
		switch {
		case change.Action == membership.Remove:
			done <- r.Replica.Raft.RemoveServer(id, 0, enqueueTimeout).Error()
		case change.Server.Voter:
			done <- r.Replica.Raft.AddVoter(id, address, 0, enqueueTimeout).Error()
		default:
			done <- r.Replica.Raft.AddNonvoter(id, address, 0, enqueueTimeout).Error()
		}
	}()
	select {
	case err := <-done:
		switch {
		case err == nil:
			return nil
		case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
			return outcome.ErrNotLeader
		case errors.Is(err, raft.ErrEnqueueTimeout):
			return membership.ErrNotSettled
		}
		return outcome.Unknown(err)
	case <-ctx.Done():
		return outcome.Unknown(fmt.Errorf("the change was not committed in time: %w", context.Cause(ctx)))
	case <-r.Joiner.Ctx.Done():
		return outcome.Unknown(outcome.ErrClosed)
	}
}

// nameAllowed reports whether a node may join under a name that no member has: one that was added,
// or one that this node's settings name and that was not removed.
func (r *Roster) nameAllowed(name string) bool {
	if isAllowed, isDecided := r.Replica.FSM.NameAllowed(name); isDecided {
		return isAllowed
	}
	return r.Joiner.indexOf(name) >= 0
}

// NamesThatMayJoin returns the names that nameAllowed allows and that no member has, sorted.
func (r *Roster) NamesThatMayJoin() []string {
	names := r.Replica.FSM.AddedNames()
	members := r.Replica.Members()
	for _, s := range r.Joiner.ListedNodes {
		names = append(names, s.Name)
	}
	names = slices.DeleteFunc(names, func(name string) bool {
		return len(members.Named(name)) > 0 || !r.nameAllowed(name)
	})
	slices.Sort(names)
	return slices.Compact(names)
}

// isExpected reports whether this node's settings or the configuration have the applicant's name
// with its address. A node whose name was added, and that no member has, may join from any address,
// unless the name continues the pattern.
func (r *Roster) isExpected(applicant membership.Server) bool {
	named := r.Replica.Members().Named(applicant.Name)
	if wasAdded, _ := r.Replica.FSM.NameAllowed(applicant.Name); wasAdded && len(named) == 0 && !r.Joiner.isFutureMember(applicant.Name) {
		return true
	}
	i := r.Joiner.indexOf(applicant.Name)
	isAsInSettings := i >= 0 && r.Joiner.ListedNodes[i].Raft == applicant.Raft
	return isAsInSettings || slices.ContainsFunc(named, func(m membership.Server) bool { return m.Raft == applicant.Raft })
}

// allowName records in the log whether nodes may join with a name. The error wraps ErrOldVersions
// if some member cannot read such an entry. allowName waits for up to a heartbeat timeout for
// members that have not responded to this leader yet, and for a newer format.
func (r *Roster) allowName(ctx context.Context, name string, allowed bool) error {
	began := clock.Now()
	for {
		res, err := r.Proposer.Propose(ctx, &kv.Command{Op: kv.OpMemberName, Key: []byte(name), Allowed: allowed})
		switch {
		case err == nil && res.Status == kv.StatusFull:
			return fmt.Errorf("%s: %w", name, ErrTooManyNames)
		case !errors.Is(err, ErrOldVersions):
			return err
		}
		r.CheckNow() // the format can perhaps be raised now
		behind, allRespond := r.membersWithout(kv.OpMemberName.Introduced())
		needsUpgrade := len(behind) > 0 && allRespond
		if needsUpgrade || time.Since(began) > r.Timeouts.Heartbeat || !clock.Sleep(ctx, LeaderRetryPause) {
			return err
		}
	}
}

// applicant is a node that has asked this leader to admit it, or to update its addresses.
type applicant struct {
	server membership.Server
	format uint64    // the newest format that its version can read
	asked  time.Time // of its last request
}

// applicationExpiry is how long a request to join remains valid. Applicants repeat their requests.
const applicationExpiry = 3 * time.Second

// currentApplicants returns the applicants that can read the format of the state, and whose
// requests have not expired.
func (r *Roster) currentApplicants() (out []membership.Server) {
	for _, v := range r.applicants.Range {
		a := v.(applicant)
		if time.Since(a.asked) <= applicationExpiry && a.format >= r.Replica.FSM.Format.Load() {
			out = append(out, a.server)
		}
	}
	return out
}
