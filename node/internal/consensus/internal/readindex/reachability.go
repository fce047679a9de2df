package readindex

import (
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/hashicorp/raft"
)

// maxUnansweredChecks is the number of consecutive unanswered checks after which the leader is
// considered unreachable. They are spread over Config.RequestTimeout. Checks are small but not
// free, since each one wakes up an otherwise idle leader.
const maxUnansweredChecks = 3

// reachability monitors whether this node can connect to the leader, as it must in order to serve
// linearizable reads. Receiving appends doesn't prove that, because they arrive on connections
// opened by the leader. The responses also carry proofs of freshness.
type reachability struct {
	reader            *Reader
	client            *peer.ReadIndexClient
	epoch             time.Time                     // a request's number is its send time, in nanoseconds since then
	responded         atomic.Bool                   // set if the leader has responded since the last check
	unreachableLeader atomic.Pointer[raft.ServerID] // the unreachable leader, if any

	// These fields are for IsCutOff.
	silentChecks atomic.Int64  // checks that were due since the last contact, whether or not they were sent
	contactTerm  atomic.Uint64 // the term of that contact; see recordContact
}

// recordContact notes a round trip to the leader of term or, for a leader, to a majority. A leader passes the
// highest possible term, because the election of its successor is no sign that it is back in touch.
func (c *reachability) recordContact(term uint64) {
	c.silentChecks.Store(0)
	c.contactTerm.Store(term)
}

func (c *reachability) handleResponse(_ string, resp peer.ReadIndexResponse) {
	c.responded.Store(true)
	c.recordContact(max(resp.Term, c.reader.PeerProgress.LastAppend().Term))

	// Our log may come from a divergent history until we have an append from this leader; see follower.attempt.
	if resp.Index != 0 && c.reader.PeerProgress.LastAppend().Term >= resp.Term {
		sent := c.epoch.Add(time.Duration(resp.Number))
		c.reader.submit(proof{resp.Term, resp.Index, sent.Add(-resp.Age)})
	}
}

// run probes the leader until the node stops. An unanswered check only counts if an append has
// arrived since the previous one. A leader that has hung or is starved of CPU is handled by an
// election instead.
func (c *reachability) run() {
	r := c.reader
	ticker := time.NewTicker(r.RequestTimeout / maxUnansweredChecks)
	defer ticker.Stop()

	var leader raft.ServerID
	var previousAppend, previousProof time.Time
	unanswered := 0
	for {
		select {
		case <-ticker.C:
		case <-r.Ctx.Done():
			return
		}

		p, isLeader := r.leaderProof()
		if isLeader && p.asOf.After(previousProof) {
			previousProof = p.asOf
			c.recordContact(math.MaxUint64)
		}
		if term := r.PeerProgress.LastAppend().Term; term > c.contactTerm.Load() {
			c.recordContact(term) // a new leader's first append counts once; see IsCutOff
		}
		c.silentChecks.Add(1)

		current, following := r.Replica.OtherLeader()
		lastAppend := r.PeerProgress.LastAppend().At
		responded := c.responded.Swap(false)
		if responded || !following || current != leader {
			leader = current
			unanswered = 0
			c.unreachableLeader.Store(nil)
		} else if lastAppend.After(previousAppend) {
			unanswered++
		}
		previousAppend = lastAppend

		if unanswered >= maxUnansweredChecks {
			c.unreachableLeader.Store(new(leader))
		}
		if following {
			c.client.CloseAllExcept(string(leader))
			c.client.Send(string(leader), uint64(time.Since(c.epoch)))
		} else if isLeader {
			r.submit(p)
		}
	}
}

// IsCutOff reports whether this node has had no response from a leader for about Config.RequestTimeout. An append
// that arrives then proves nothing, because it may be a late retransmission. The exception is a new leader's
// first append to a follower, which would otherwise be unready for several more round trips after each election.
func (r *Reader) IsCutOff() bool {
	c := &r.reachability
	return c.silentChecks.Load() > maxUnansweredChecks && r.PeerProgress.LastAppend().Term <= c.contactTerm.Load()
}

// An unreachableError reports that this node cannot connect to the leader.
type unreachableError string

func (e unreachableError) Error() string { return string(e) }
func (unreachableError) Unwrap() error   { return outcome.ErrLeaderUnreachable }

// CheckLeaderReachable returns an error wrapping ErrLeaderUnreachable if this node is receiving the
// leader's appends but cannot connect to it. Otherwise, it returns nil.
func (r *Reader) CheckLeaderReachable() error {
	leader := r.Replica.Leader()
	if unreachableLeader := r.reachability.unreachableLeader.Load(); unreachableLeader == nil || *unreachableLeader != leader {
		return nil
	}

	cause := r.reachability.client.DialError(string(leader))
	if cause == nil {
		cause = fmt.Errorf("no response for %v", r.RequestTimeout)
	}
	failure := peer.DescribeFailure(r.Port.Node.AddressesOf(string(leader)), cause)
	return unreachableError(fmt.Sprintf("node %s cannot connect to leader %s at %s",
		r.Replica.NameOf(r.Replica.Self), r.Replica.NameOf(leader), failure))
}
