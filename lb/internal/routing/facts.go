package routing

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"github.com/dengine/dengine/lb/internal/routing/claims"
	"github.com/dengine/dengine/lb/internal/routing/redis"
	"github.com/dengine/dengine/lb/internal/routing/terms"
)

// newArbiter returns the arbiter for the kind of backend in checks, which a reload cannot change.
func newArbiter(checks healthcheck.Checks) arbiter.Arbiter {
	if checks.IsDengine() {
		return terms.New()
	}
	return redis.New(claims.New())
}

// informedArbiter brings the arbiter's Roster up to date, and returns the arbiter. r.mu must be held.
func (r *Registry) informedArbiter() arbiter.Arbiter {
	roster := arbiter.Roster{
		Checks:     r.cfg.Checks,
		Discovers:  r.cfg.Discover,
		Listed:     slices.Clone(r.cfg.Backends),
		Configured: slices.Clone(r.configured),
		Backends:   make([]arbiter.Backend, len(r.backends)),
		Started:    r.started,
	}
	for i, be := range r.backends {
		roster.Backends[i] = facts{be}
	}
	if r.tokens != nil {
		roster.RestrictsKeys = !r.tokens.AllowsAnonymous(access.Read, nil) || !r.tokens.AllowsAnonymous(access.Write, nil)
		roster.RestrictsRoutes = !r.tokens.AllowsAnonymous(access.Route, []byte("/"))
	}

	r.arbiter.Update(roster)
	return r.arbiter
}

// facts implements arbiter.Backend. Registry.mu must be held for any method but DialAddr.
type facts struct{ be *Backend }

// backendOf returns the Backend that an arbiter knows as be, which may be nil.
func backendOf(be arbiter.Backend) *Backend {
	f, _ := be.(facts)
	return f.be
}

func (f facts) Name() string                         { return f.be.Name() }
func (f facts) ReportedID() string                   { return f.be.reportedID() }
func (f facts) Address() Address                     { return f.be.Address }
func (f facts) DialAddr() string                     { return f.be.Pool.Addr }
func (f facts) Observation() healthcheck.Observation { return f.be.observation }
func (f facts) AnsweredAt() time.Time                { return f.be.AnsweredAt() }
func (f facts) IsSuspect() bool                      { return f.be.suspect != nil }
func (f facts) IsPortDown() bool                     { return f.be.port.err != nil }

func (f facts) Node(report healthcheck.Report) arbiter.Node {
	be := f.be
	n := arbiter.Node{
		Report:  report,
		HTTP:    be.displayAddr(be.HTTP),
		Health:  be.displayAddr(be.health),
		Up:      be.isUp(),
		Suspect: be.suspect != nil,
		Drained: be.drained,
		Backend: f,

		PortUnchecked: !be.port.checked && be.health != be.HTTP,
		KindMismatch:  be.observation.Mismatch(),
		Status:        be.observation.Status,
	}

	if n.Up && be.health != be.Health && !be.observation.Report.FromHealthPort {
		// The health port has only just been discovered, and may turn out to be unreachable.
		n.Report = healthcheck.Report{ID: n.ID}
		n.Up = false
	}
	if err := be.checkHTTPPort(); err != nil {
		n.Report = healthcheck.Report{ID: n.ID}
		n.Up = false
		n.Reason = err.Error()
	}

	n.ID = cmp.Or(be.ConfiguredName, n.ID)
	if err := cmp.Or(be.observation.Err, be.suspect); err != nil {
		n.Reason = err.Error()
	}
	if errors.Is(be.observation.Err, healthcheck.ErrNoPrimaryPath) {
		n.Reason += "; if the path is on another port, specify the backend as http=" + be.HTTP + ",health=HOST:PORT"
	}
	if n.Up && be.port.err != nil {
		n.Unreachable = true
		n.Reason = "the client port is not responding: " + be.port.err.Error()
	}

	if be.mayRequireTLS() && (n.PortUnchecked || errors.Is(be.port.err, errHTTPSOnly)) {
		// Requests would expose their tokens, only to be rejected.
		n.Report = healthcheck.Report{ID: n.ID, Reason: n.Reason}
		n.Up = false
	}

	return n
}
