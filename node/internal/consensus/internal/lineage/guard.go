package lineage

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/program/logs"
	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"go.uber.org/zap"
)

// A Guard finds out from the other nodes whether this one may serve. Its owner calls BeforeServing,
// lets the port accept connections, calls LogLoaded, starts Raft, and then calls CheckRivals followed
// by Run.
type Guard struct {
	GuardConfig
	*Record

	fenceChecks atomic.Int32                // number of reports being verified by HandleSuccessor
	lastEntry   func() (index, term uint64) // set by LogLoaded
	rivalsKnown chan struct{}               // closed once the first check for rivals has ended
	minuteLog   *zap.Logger

	askingPredecessor chan struct{} // full while BeforeSuccession is asking

	// These belong to CheckRivals and then to Run.
	rivals []membership.Neighbour
	seenAt time.Time // when rivals was last confirmed
}

// GuardConfig configures a Guard.
type GuardConfig struct {
	Node        Node
	Port        *peer.Port
	Local       membership.Attributes
	ListedNodes []membership.Attributes // all nodes in the settings, including this one
	Timeout     time.Duration           // applies to each step of a discovery request
	Ctx         context.Context         // cancelled when the node stops

	// IsRemoved reports whether the cluster has removed a name and not added it again.
	IsRemoved func(name string) bool
	// SetWaitReason tells operators what this node is waiting for.
	SetWaitReason func(string)
}

// Node is what a Guard needs to know about the members. reconfig.Joiner implements it.
type Node interface {
	// Describe returns what this node tells others about itself.
	Describe() peer.DiscoveryResponse
	// DescribeOthers returns the same for the other listed nodes that respond, keyed by name.
	DescribeOthers() map[string]peer.DiscoveryResponse
	// NameOf and WasRemoved are as in peer.Node.
	NameOf(member string) string
	WasRemoved(member string) bool
}

// NewGuard returns a Guard that stores its findings in r.
func NewGuard(r *Record, cfg GuardConfig) *Guard {
	g := &Guard{
		Record: r, GuardConfig: cfg, rivalsKnown: make(chan struct{}), minuteLog: logs.OncePerMinute(r.cfg.Log),
		askingPredecessor: make(chan struct{}, 1),
	}
	r.cfg.Standing.When(standing.CheckingFence, "", func() bool { return g.fenceChecks.Load() > 0 })
	r.cfg.Standing.When(standing.CheckingRivals, lookingForRivals, g.isLookingForRivals)
	return g
}

// BeforeServing returns an error if the data directory must not be used. It must be called before
// the node serves anyone.
func (g *Guard) BeforeServing() error {
	if err := g.checkRejection(); err != nil {
		return err
	}
	_, err := g.yieldToPredecessor(g.SetWaitReason)
	return err
}

// LogLoaded takes the node out of service if an earlier run was fenced. lastEntry returns the end of
// the log. It must be called before Node knows any members.
func (g *Guard) LogLoaded(lastEntry func() (index, term uint64)) {
	g.lastEntry = lastEntry
	g.reportFence()
}
