package readindex

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/hashicorp/raft"
)

// maxUnansweredChecks is how many checks in a row the leader must leave unanswered before it counts
// as unreachable. They take as long as Config.RequestTimeout. Each check costs an idle leader more than
// its size suggests, since it wakes the process.
const maxUnansweredChecks = 3

// reachability checks whether this node can connect to its leader, without which it serves no
// linearizable reads. Appends do not show that: they come over connections that the leader opens.
type reachability struct {
	reader       *Reader
	client       *peer.ReadIndexClient
	hasResponded atomic.Bool                   // since the last check
	failed       atomic.Pointer[raft.ServerID] // the leader that cannot be reached, or nil
}

func (c *reachability) handleResponse(string, peer.ReadIndexResponse) { c.hasResponded.Store(true) }

// run checks the leader until the node stops. An unanswered check counts only if an append has
// arrived since the previous check. So a leader that hangs, or that a busy machine does not
// schedule, is left to the elections.
func (c *reachability) run() {
	r := c.reader
	tick := time.NewTicker(r.RequestTimeout / maxUnansweredChecks)
	defer tick.Stop()
	var leader raft.ServerID
	var previousAppend time.Time
	unanswered := 0
	for number := uint64(1); ; number++ {
		select {
		case <-tick.C:
		case <-r.Ctx.Done():
			return
		}
		current, isFollowing := r.Replica.OtherLeader()
		lastAppend := r.PeerProgress.LastAppend().At
		hasResponded := c.hasResponded.Swap(false)
		if hasResponded || !isFollowing || current != leader {
			leader = current
			unanswered = 0
			c.failed.Store(nil)
		} else if lastAppend.After(previousAppend) {
			unanswered++
		}
		previousAppend = lastAppend
		if unanswered >= maxUnansweredChecks {
			c.failed.Store(new(leader))
		}
		if isFollowing {
			c.client.Keep(string(leader))
			c.client.Send(string(leader), number)
		}
	}
}

// unreachable is the error of a node that cannot connect to its leader.
type unreachable string

func (u unreachable) Error() string { return string(u) }
func (unreachable) Unwrap() error   { return outcome.ErrLeaderUnreachable }

// LeaderUnreachable returns an error that wraps ErrLeaderUnreachable while this node cannot connect
// to its leader, although the leader's appends reach this node. Otherwise it returns nil.
func (r *Reader) LeaderUnreachable() error {
	leader := r.Replica.Leader()
	if failed := r.reachability.failed.Load(); failed == nil || *failed != leader {
		return nil
	}
	cause := r.reachability.client.DialError(string(leader))
	if cause == nil {
		cause = fmt.Errorf("no response for %v", r.RequestTimeout)
	}
	failure := peer.DescribeFailure(r.Port.Node.AddressesOf(string(leader)), cause)
	return unreachable(fmt.Sprintf("node %s cannot connect to leader %s at %s",
		r.Replica.NameOf(r.Replica.Self), r.Replica.NameOf(leader), failure))
}
