package routing

import (
	"cmp"
	"net/http"
	"slices"

	"github.com/dengine/dengine/healthcheck"
	"go.uber.org/zap"
)

// setKind sets the kind of the service. Dengine nodes stay dengine nodes, whatever reports and
// reloads follow, because reports can be forged. The lock is held.
func (g *Registry) setKind(kind healthcheck.Kind) {
	if kind == g.kind || kind == healthcheck.KindUnknown || g.kind == healthcheck.KindDengine {
		return
	}
	g.kind = kind
	g.log.Info("service", zap.Stringer("kind", kind))
	if kind == healthcheck.KindDengine && g.cfg.hasOwnPaths() {
		g.log.Warn("primary-path, replica-path and health-path have no effect, because dengine nodes report their roles: remove these settings")
	}
	for _, be := range g.backends {
		g.chooseTLS(be)
		if kind == healthcheck.KindDengine && be.watcher != nil {
			be.watcher.SetKind(kind)
		}
	}
}

// hasOwnPaths reports whether the checks have other paths than those that nodes serve.
func (c *Config) hasOwnPaths() bool {
	primary := cmp.Or(c.Checks.PrimaryPath, healthcheck.PathPrimary)
	return primary != healthcheck.PathPrimary ||
		c.Checks.ReplicaPath != healthcheck.PathReplica || c.Checks.HealthPath != ""
}

// warnOfLeader logs once that the backends of a plain service respond to /primary as those of a
// service with a leader do. The lock is held.
func (g *Registry) warnOfLeader() {
	hasStatus := func(status int) bool {
		return slices.ContainsFunc(g.backends, func(be *Backend) bool {
			return be.observation.PrimaryStatus == status
		})
	}
	if !g.hasWarnedOfLeader && hasStatus(http.StatusOK) && hasStatus(http.StatusServiceUnavailable) {
		g.hasWarnedOfLeader = true
		g.log.Warn("all backends receive writes, but only some answer /primary with 200: if the service has a leader, set --primary-path /primary")
	}
}
