package lb

import (
	"errors"
	"fmt"
	"slices"

	"github.com/dengine/dengine/healthcheck"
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
	case c.checks().IsDengine() && len(c.Checks.PrimaryMatch)+len(c.Checks.ReplicaMatch) > 0:
		return errors.New("primary-match and replica-match have no effect on dengine nodes; remove them, or set primary-path for another service")
	case c.checks().IsDengine() && c.Checks.StandInPath != "":
		return errors.New("stand-in-path has no effect on dengine nodes; remove it, or set primary-path for another service")
	case len(c.Checks.ReplicaMatch) > 0 && c.Checks.ReplicaPath == "":
		return errors.New("replica-match has no effect because replica-path is empty; remove it or set replica-path")
	case c.Checks.StandInPath != "" && c.Checks.ReplicaPath == "":
		return errors.New("stand-in-path has no effect because replica-path is empty; remove it or set replica-path")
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
	} {
		if set {
			return fmt.Errorf("%s has no effect with tcp, which only forwards bytes to a database's primary and replicas; remove it", name)
		}
	}
	return nil
}

// validateSend checks that the settings for checks without HTTP are complete, and not mixed with those
// for HTTP.
func (c *Config) validateSend() error {
	checks := c.Checks
	switch {
	case checks.PrimarySend == "" && checks.ReplicaSend != "":
		return errors.New("replica-send requires primary-send, because both checks use the same port")
	case checks.PrimarySend == "":
		return nil
	case len(checks.PrimaryMatch) == 0:
		return errors.New("primary-send requires primary-match, a pattern that only the leader's reply matches")
	case checks.ReplicaSend != "" && len(checks.ReplicaMatch) == 0:
		return errors.New("replica-send requires replica-match, a pattern that a healthy replica's reply matches")
	}

	for name, set := range map[string]bool{
		"primary-path":  checks.PrimaryPath != "",
		"replica-path":  checks.ReplicaPath != healthcheck.PathReplica && checks.ReplicaPath != "",
		"stand-in-path": checks.StandInPath != "",
		"health-header": len(checks.Headers) > 0,
	} {
		if set {
			return fmt.Errorf("%s has no effect with primary-send and replica-send, which replace the HTTP checks; remove one or the other", name)
		}
	}
	return nil
}
