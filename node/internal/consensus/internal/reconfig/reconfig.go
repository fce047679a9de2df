// Package reconfig manages cluster membership. Joiner brings a node with an empty data directory into
// a cluster. On the leader, Reconfigurer admits such nodes, promotes learners, replaces members that have
// lost their data, updates addresses, and adds and removes members at an operator's request.
// The decisions are made by package membership; this package gathers their inputs and carries
// them out.
package reconfig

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
	"github.com/dengine/dengine/node/internal/consensus/internal/raftstate"
	"github.com/dengine/dengine/node/internal/consensus/internal/role"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

const (
	memberCheckInterval = 250 * time.Millisecond // how often to check for needed membership changes
	leaderRetryDelay    = 50 * time.Millisecond  // delay between attempts to find the leader
	progressInterval    = 10 * time.Millisecond  // how often to poll a learner's progress
)

// A Reconfigurer makes membership changes while this node is the leader. At other times, it watches for
// this node's own removal.
type Reconfigurer struct {
	Config
	changeLock chan struct{} // semaphore held while changing the membership, state format or token requirement
	wakeup     chan struct{} // wakes Run for an immediate check
	applicants sync.Map      // name -> most recent applicant
	statuses   sync.Map      // member id -> most recent Status
	removed    sync.Map      // set of the names that this process has removed

	// checking is the set of applicants that handleJoinRequest is currently verifying, keyed by id
	// for members and by name otherwise. We allow only one check per applicant at a time, because
	// anyone can apply and each check ties up a connection slot.
	checking sync.Map
}

// Config configures a Reconfigurer.
type Config struct {
	Replica      *raftstate.Replica
	Timeouts     election.Timeouts
	Joiner       *Joiner
	Port         *peer.Port
	PeerProgress *transport.PeerProgress
	Elections    *election.Elections
	Proposer     *batch.Proposer
	// OldLeaseEnd returns when the leases of earlier leaders end; see transport.Transport.OldLeaseEnd.
	OldLeaseEnd func(term uint64) time.Time

	PermanentLearner bool   // never promote this node to a voter
	MemoryBytes      uint64 // this node's memory limit in bytes
	MaxDataBytes     uint64 // quota to set as leader; if zero, it is derived from the voters' memory
	WriteTimeout     time.Duration

	Standing *standing.Standing
	Role     *role.Reporter
	Logger   *zap.Logger
}

// New returns a Reconfigurer for a running raft. Call Run to start it.
func New(cfg Config) *Reconfigurer {
	return &Reconfigurer{Config: cfg, changeLock: make(chan struct{}, 1), wakeup: make(chan struct{}, 1)}
}

// Handlers returns the RPC handlers that this package serves to other members.
func (r *Reconfigurer) Handlers() map[string]peer.Handler {
	return map[string]peer.Handler{
		statusRPC.Name: statusRPC.HandledBy(r.handleStatus),
		changeRPC.Name: changeRPC.HandledBy(r.handleChange),
	}
}

// Run periodically checks the members and makes any necessary changes. It returns when ctx is done.
func (r *Reconfigurer) Run(ctx context.Context) {
	tick := time.NewTicker(memberCheckInterval)
	defer tick.Stop()

	lastRemovalCheck := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-r.wakeup:
		}

		// If appends have stopped arriving, we may have been removed. raft wouldn't notice until
		// its own timeouts expired.
		lastAppend := r.PeerProgress.LastAppend().At
		maxSilence := max(time.Second, r.Timeouts.Heartbeat)
		switch {
		case r.Replica.Raft.State() == raft.Leader || time.Since(lastAppend) < maxSilence:
			r.Standing.Set(standing.Removed, "")
		case time.Since(lastRemovalCheck) >= maxSilence:
			r.checkRemoved(ctx)
			lastRemovalCheck = time.Now()
		}

		r.handOverIfLackingTokens(ctx)
		r.adjustQuota(ctx)
		r.upgradeFormat(ctx)
		r.adjustTokens(ctx)
		for r.makeNextChange(ctx) {
		}
		r.announceAddresses()
	}
}

// announceAddresses sends this member's addresses to the leader if they differ from those in the
// configuration. If our log is empty, it also repeats the join request, since the leader that
// admitted us may have died before replicating that entry.
func (r *Reconfigurer) announceAddresses() {
	own := r.Joiner.Local
	listed, isMember := r.Replica.Members().Find(own.ID)
	upToDate := isMember && listed.Attributes == own.Attributes
	unlisted := !isMember && r.Replica.Raft.LastIndex() > 0 // removed, or still receiving the log
	if upToDate || unlisted {
		return
	}

	if _, isLeader := r.Replica.LeaderTerm(); isLeader {
		r.applicants.Store(own.Name, applicant{own, kv.ReadableFormat, clock.Now()})
		return
	}
	if leader := r.Joiner.requestJoin(); leader.Refused != "" {
		r.Logger.Info("the leader refused to admit this node",
			zap.String("leader", leader.Name), zap.String("reason", leader.Refused))
	}
}

// handleJoinRequest handles a request to the leader from an empty node that wants to join, or from a
// member whose addresses have changed. If the request is rejected, it returns the reason.
func (r *Reconfigurer) handleJoinRequest(address string) (rejection string) {
	s, err := membership.ParseServer(address)
	if err != nil {
		return err.Error()
	}

	members := r.Replica.Members()
	checkKey := s.ID
	if _, isMember := members.Find(s.ID); !isMember {
		checkKey = s.Name
		if !r.hasExpectedAddr(s) { // only members may move, and r.identify verifies their key
			rules := membership.State{Latest: members, NameAllowed: r.nameAllowed, HasExpectedAddr: r.hasExpectedAddr}
			return rules.Admit(s).Error()
		}
	}

	if _, inFlight := r.checking.LoadOrStore(checkKey, true); inFlight {
		return "" // the applicant will retry
	}
	defer r.checking.Delete(checkKey)

	sender, readable, reason := r.identify(r.Joiner.Ctx, s)
	message := peer.Join
	if r.Joiner.isFutureMember(s.Name) {
		message = peer.Grow
	}
	if sender.Check(message) != nil {
		return reason
	}
	if format := r.requiredFormat(); readable < format {
		return fmt.Sprintf("%s is running an older version that reads formats up to %d, "+
			"but the cluster needs format %d; install the same version as the other members",
			s.Name, readable, format)
	}

	r.applicants.Store(s.Name, applicant{s, readable, clock.Now()})
	if sender == peer.Applicant {
		// Respond before the applicant times out, even if a member's host is down.
		ctx, cancel := context.WithTimeout(r.Joiner.Ctx, r.Joiner.Timeout/2)
		defer cancel()
		if err := r.surveyMembers(ctx).Admit(s); err != nil {
			rejection = err.Error()
		}
	}
	r.CheckNow()
	return rejection
}

// CheckNow triggers a membership check without waiting for the next tick.
func (r *Reconfigurer) CheckNow() {
	select {
	case r.wakeup <- struct{}{}:
	default:
	}
}

// makeNextChange makes the change recommended by membership.Next, if any, and reports whether it
// made one.
func (r *Reconfigurer) makeNextChange(ctx context.Context) bool {
	term, isLeader := r.Replica.LeaderTerm()
	if !isLeader || r.isSteady(term) {
		return false
	}
	if r.Standing.Check(standing.ApplyChange) != nil { // a stray copy could otherwise grow into a majority
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, r.WriteTimeout)
	defer cancel()
	change, err := r.change(ctx, func(s membership.State) (membership.Change, error) {
		return membership.Next(s), nil
	})

	log := r.Logger.With(zap.Stringer("change", change), zap.Uint64("term", term))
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

// isSteady reports whether we can tell, without sending any requests, that no change is needed.
// That is the case when there are no applicants and every member is responsive and is either a
// voter or a permanent learner.
func (r *Reconfigurer) isSteady(term uint64) bool {
	if len(r.currentApplicants()) > 0 {
		return false
	}

	for _, m := range r.Replica.Members() {
		last := r.LastStatus(m.ID)
		id := raft.ServerID(m.ID)
		mayBePromoted := !m.Voter && (!last.PermanentLearner || last.Term != term)
		unresponsive := id != r.Replica.Self && time.Since(r.PeerProgress.LastAck(id, term)) > r.Timeouts.Heartbeat
		if mayBePromoted || unresponsive {
			return false
		}
	}
	return true
}

// change carries out the change chosen by decide, if any, and returns it once it is committed.
// Calls are serialised, so decide always sees the current membership.
func (r *Reconfigurer) change(ctx context.Context, decide func(membership.State) (membership.Change, error)) (membership.Change, error) {
	term, isLeader := r.Replica.LeaderTerm()
	if !isLeader {
		return membership.Change{}, outcome.ErrNotLeader
	}

	select {
	case r.changeLock <- struct{}{}:
		defer func() { <-r.changeLock }()
	case <-ctx.Done():
		return membership.Change{}, membership.ErrNotSettled
	}

	// The votes of different voters might not report an earlier leader's lease.
	if wait := time.Until(r.OldLeaseEnd(term)); wait > 0 && !clock.Sleep(ctx, wait) {
		return membership.Change{}, membership.ErrNotSettled
	}

	change, err := decide(r.surveyMembers(ctx))
	if err != nil || change.Action == membership.None {
		return change, err
	}
	if change.Server.ID != r.Joiner.Local.ID { // a sole member can only be admitting another
		if err := r.Joiner.Lineage.BeforeActing(); err != nil {
			return change, err
		}
	}
	if err := r.commit(ctx, change); err != nil {
		return change, err
	}

	if change.Action == membership.Remove {
		r.PeerProgress.Forget(raft.ServerID(change.Server.ID))
	}
	if termNow, isLeader := r.Replica.LeaderTerm(); !isLeader || termNow != term {
		return change, outcome.Unknown(errors.New("this node lost leadership during the change"))
	}
	return change, nil
}

// commit submits a change to raft and waits for it to be committed. raft won't accept it until the
// previous change has been committed.
func (r *Reconfigurer) commit(ctx context.Context, change membership.Change) error {
	id := raft.ServerID(change.Server.ID)
	address := raft.ServerAddress(change.Server.Address())
	enqueueTimeout := r.Port.Timeout / 2
	done := make(chan error, 1)
	go func() { // exits when we lose leadership, if not before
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

// nameAllowed reports whether a node may join under an unused name. The name must either have been
// added explicitly, or be in our settings and not have been removed.
func (r *Reconfigurer) nameAllowed(name string) bool {
	if allowed, recorded := r.Replica.FSM.NameAllowed(name); recorded {
		return allowed
	}
	return r.Joiner.indexOf(name) >= 0
}

// JoinableNames returns a sorted list of the unused names under which a node may join.
func (r *Reconfigurer) JoinableNames() []string {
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

// hasExpectedAddr reports whether the applicant's address matches the one listed for its name in
// our settings or the configuration. An unused name that was added explicitly may join from any
// address, unless it extends the cluster's name pattern (such as n4 for n{1..3}).
func (r *Reconfigurer) hasExpectedAddr(applicant membership.Server) bool {
	named := r.Replica.Members().Named(applicant.Name)
	added, _ := r.Replica.FSM.NameAllowed(applicant.Name)
	if added && len(named) == 0 && !r.Joiner.isFutureMember(applicant.Name) {
		return true
	}

	i := r.Joiner.indexOf(applicant.Name)
	matchesSettings := i >= 0 && r.Joiner.ListedNodes[i].Raft == applicant.Raft
	return matchesSettings || slices.ContainsFunc(named, func(m membership.Server) bool { return m.Raft == applicant.Raft })
}

// setNameAllowed records in the log whether nodes may join under name.
func (r *Reconfigurer) setNameAllowed(ctx context.Context, name string, allowed bool) error {
	res, err := r.Proposer.Propose(ctx, &kv.Command{Op: kv.OpMemberName, Key: []byte(name), Allowed: allowed})
	if err != nil {
		return err
	}
	if res.Status == kv.StatusFull {
		return fmt.Errorf("%s: %w", name, ErrTooManyNames)
	}
	return nil
}

// An applicant is a node that has asked the leader to admit it or update its addresses.
type applicant struct {
	server      membership.Server
	format      uint64    // newest state format it can read
	requestedAt time.Time // time of its most recent request
}

// joinRequestTTL is how long a join request remains valid. Applicants resend their requests
// periodically.
const joinRequestTTL = 3 * time.Second

// currentApplicants returns the applicants whose requests haven't expired and that can read the
// current state format.
func (r *Reconfigurer) currentApplicants() (out []membership.Server) {
	for _, v := range r.applicants.Range {
		a := v.(applicant)
		if time.Since(a.requestedAt) <= joinRequestTTL && a.format >= r.Replica.FSM.Format.Load() {
			out = append(out, a.server)
		}
	}
	return out
}
