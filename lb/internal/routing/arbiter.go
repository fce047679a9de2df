package routing

import (
	"maps"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// An arbiter decides which backends exist, who leads and whose connections must close. There is one for
// dengine nodes (termArbiter) and one for other services (claimArbiter). It does no I/O and reads no
// clock: it asks the Registry for probes, log lines and its next turn instead.
//
// Its methods are called with Registry.mu held.
type arbiter interface {
	// upkeep says how the client ports may be looked after.
	upkeep() upkeep

	// observe records the result of a check, while be.observation still holds the previous one. It
	// reports whether that could change a decision.
	observe(be *Backend, o healthcheck.Observation, now time.Time) bool

	// probed records the result of a probe that a decision asked for. It reports whether the backend
	// should be checked at once.
	probed(p probe, result probeResult, now time.Time) bool

	// unwatched is called when be's checks stop, or start over with other settings.
	unwatched(be *Backend)

	// reloaded is called when the settings have changed from before to the roster's.
	reloaded(before Config)

	// afterReport returns the backends that should exist after an observation.
	afterReport(now time.Time) selection

	// afterReconfiguring does the same after the roster's configured addresses have changed from before.
	afterReconfiguring(before []Address) selection

	// decide builds the View that follows old, which may be nil.
	decide(old *View, now time.Time) decision
}

// newArbiter returns the arbiter for the roster's kind of backend, which a reload cannot change.
func newArbiter(r *roster) arbiter {
	if r.cfg.Checks.IsDengine() {
		return newTermArbiter(r)
	}
	return newClaimArbiter(r)
}

// A roster is the part of a Registry that its arbiter reads.
type roster struct {
	cfg        Config
	configured []Address // cfg.Backends with host names resolved
	backends   []*Backend
	started    time.Time // zero until Start is called
}

// addresses returns the address of every backend.
func (r *roster) addresses() (out []Address) {
	for _, be := range r.backends {
		out = append(out, be.Address)
	}
	return out
}

// upkeep says what the Registry may do on the backends' client ports. Other services may count or log
// connections, and a full accept queue of theirs looks like a lost connection.
type upkeep struct {
	sendsRequests bool // probes send a request, instead of only connecting
	pollsIdlePort bool // an idle port is checked at every sweep, instead of only after a failure
	resetsLost    bool // see Registry.resetLostConns
}

// A selection is the list of backends that an arbiter wants.
type selection struct {
	want       []Address
	newCluster bool // another cluster is now served, so nothing about the current backends holds
	notices    notices
}

// A decision is the result of arbiter.decide.
type decision struct {
	view    *View
	probes  []probe   // to start or keep running
	recheck time.Time // when the decision may change without news; zero if never
	notices notices
}

// reached reports whether the time t has come. If not, the decision is made again at that time.
func (d *decision) reached(t, now time.Time) bool {
	if !now.Before(t) {
		return true
	}
	if d.recheck.IsZero() || t.Before(d.recheck) {
		d.recheck = t
	}
	return false
}

// notices are lines for the log.
type notices []notice

type notice struct {
	level  zapcore.Level
	msg    string
	fields []zap.Field
}

func (ns *notices) add(level zapcore.Level, msg string, fields ...zap.Field) {
	*ns = append(*ns, notice{level, msg, fields})
}

func (ns notices) writeTo(log *zap.Logger) {
	for _, n := range ns {
		log.Log(n.level, n.msg, n.fields...)
	}
}

// perBackend holds an arbiter's state for each backend.
type perBackend[T any] map[*Backend]*T

// of returns be's state, which starts out as the zero value.
func (m perBackend[T]) of(be *Backend) *T {
	if m[be] == nil {
		m[be] = new(T)
	}
	return m[be]
}

// keep discards the state of all other backends.
func (m perBackend[T]) keep(backends []*Backend) {
	maps.DeleteFunc(m, func(be *Backend, _ *T) bool { return !slices.Contains(backends, be) })
}
