// Package arbiter is the contract between package arbiter and the arbiters, which decide which backends
// exist and which one leads. There is one for dengine nodes (package terms), one for other services (claims)
// and one for Redis (redis). This package also has the rules that they share: who serves reads, how claims
// are ordered and when a connection closes.
//
// Arbiters have no clock, lock or I/O, which test/rules enforces. They are given facts and the time, and
// ask for probes, log lines and their next turn in a Decision.
package arbiter

import (
	"time"

	"github.com/dengine/dengine/healthcheck"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// An Arbiter decides for one kind of backend. Its methods are never called concurrently.
type Arbiter interface {
	// Upkeep says how the client ports may be looked after.
	Upkeep() Upkeep

	// Update replaces the Roster.
	Update(Roster)

	// Observe records the result of a check, while be.Observation still returns the previous one. It
	// reports whether that could change a decision.
	Observe(be Backend, o healthcheck.Observation, now time.Time) bool

	// Probed records the result of a probe that a Decision asked for. It reports whether the backend
	// should be checked at once.
	Probed(p Probe, result ProbeResult, now time.Time) bool

	// Unwatched is called when be's checks stop, or start over with other settings.
	Unwatched(be Backend)

	// AfterReport is called once an observation has taken effect, and returns the backends that should exist.
	AfterReport(now time.Time) Selection

	// AfterReconfiguring returns the same after Roster.Configured has changed from before.
	AfterReconfiguring(before []Address) Selection

	// Decide returns the Decision that follows old, which may be nil.
	Decide(old *Decision, now time.Time) *Decision
}

// A Roster is an arbiter's copy of the settings and the list of backends.
type Roster struct {
	Checks    healthcheck.Checks
	Discovers bool // the backends should match the member list that dengine nodes report

	Listed     []Address // as in the settings
	Configured []Address // Listed with host names resolved
	Backends   []Backend
	Started    time.Time // when the checks began; zero until then

	// These are set if the balancer has a tokens file that keeps anonymous clients from some keys or routes.
	RestrictsKeys, RestrictsRoutes bool
}

// Addresses returns the address of every backend.
func (r *Roster) Addresses() (out []Address) {
	for _, be := range r.Backends {
		out = append(out, be.Address())
	}
	return out
}

// Upkeep says what the balancer may do on the backends' client ports. Other services may count or log
// connections, and a full accept queue of theirs looks like a lost connection.
type Upkeep struct {
	SendsRequests bool // probes send a request, instead of only connecting
	PollsIdlePort bool // an idle port is checked at every sweep, instead of only after a failure
	ResetsLost    bool // connections that the network has lost are reset
}

// A Selection is the list of backends that an arbiter wants.
type Selection struct {
	Want       []Address
	NewCluster bool // another cluster is now served, so nothing about the current backends holds
	Notices    Notices
}

// Notices are lines for the log.
type Notices []Notice

// A Notice is a line for the log.
type Notice struct {
	Level   zapcore.Level
	Message string
	Fields  []zap.Field
}

// Add appends a line.
func (ns *Notices) Add(level zapcore.Level, message string, fields ...zap.Field) {
	*ns = append(*ns, Notice{level, message, fields})
}

// A Probe is a question for a backend that its health checks don't answer.
type Probe struct {
	Backend Backend
	Kind    ProbeKind
	Round   uint64 // tells a probe from an earlier one whose answer no longer counts
}

// A ProbeKind says what a Probe asks.
type ProbeKind uint8

// The kinds of probes.
const (
	ProbePort       ProbeKind = iota // does its client port respond? The answer goes to Backend.IsPortDown.
	ProbeStandIn                     // can it reach a quorum?
	ProbeProtection                  // does it check tokens?
)

// A ProbeResult is the answer to a Probe.
type ProbeResult struct {
	Err        error      // for ProbePort and ProbeStandIn
	Protection Protection // for ProbeProtection
}

// Protection says what stands between a node's data and a client without a token.
type Protection uint8

// The kinds of protection.
const (
	ProtectionUnknown  Protection = iota
	ProtectionNone                // /kv and any routes are open to everyone
	ProtectionKVClosed            // an application's routes are open, but it does not serve /kv
	ProtectionTokens              // the node has a tokens file, which decides
)
