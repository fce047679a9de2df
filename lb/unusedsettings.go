package lb

import (
	"errors"
	"fmt"
	"slices"

	"github.com/dengine/dengine/internal/security/certs"
)

// rejectUnusedSettings returns an error if a setting has no effect given the other settings. A setting
// at its default value counts as unset, so that the output of --check is a valid configuration.
func (c *Config) rejectUnusedSettings() error {
	defaults := DefaultConfig()
	missingHealth := func(be Backend) bool { return be.Health == "" }
	switch {
	case c.HealthPort != 0 && !slices.ContainsFunc(c.Backends, missingHealth):
		return errors.New("health-port has no effect because every backend sets health=; remove one or the other")
	case c.ListenReplicas != "" && !c.TCP:
		return errors.New("listen-replicas has no effect without tcp; remove it or set tcp")
	case c.checks().IsDengine() && c.Checks.ReplicaPath != defaults.Checks.ReplicaPath:
		return errors.New("replica-path has no effect on dengine nodes; remove it, or set primary-path for another service")
	case c.checks().IsDengine() && c.Checks.PrimaryMatch+c.Checks.ReplicaMatch != "":
		return errors.New("primary-match and replica-match have no effect on dengine nodes; remove them, or set primary-path for another service")
	case c.Checks.ReplicaMatch != "" && c.Checks.ReplicaPath == "":
		return errors.New("replica-match has no effect because replica-path is empty; remove it or set replica-path")
	case !c.TCP:
		return nil
	case c.Certs != "" && certs.Mode(c.TLS) != certs.Off:
		return errors.New("certs and tls do not encrypt connections in tcp mode; " +
			"let the database handle TLS, and set tls to off if certs is only for health ports")
	}

	for name, set := range map[string]bool{
		"read-path":       len(c.ReadPaths) > 0,
		"trusted-proxies": len(c.TrustedProxies) > 0,
		"max-header":      c.Limits.HeaderBytes != defaults.Limits.HeaderBytes,
		"max-body":        c.Limits.BodyBytes != 0,
		"idle-timeout":    c.Limits.IdleTimeout != defaults.Limits.IdleTimeout,
		"backend-timeout": c.BackendTimeout != defaults.BackendTimeout,
		"access-log":      c.AccessLog != AccessLogOff,
	} {
		if set {
			return fmt.Errorf("%s has no effect with tcp, which only forwards bytes to a database's primary and replicas; remove it", name)
		}
	}
	return nil
}
