package lb

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/tcpproxy"
)

// In TCP mode, the TCP proxy serves the clients. The HTTP server is still created and owns the
// port, so that /status, metrics, the live page, draining and reloading work the same way in both
// modes.

// tcpSettings returns the settings for the TCP proxy.
func (c *Config) tcpSettings() tcpproxy.Settings {
	return tcpproxy.Settings{
		Conns:          c.Limits.Conns,
		BackendConns:   c.BackendConns,
		HoldTimeout:    c.HoldTimeout,
		ConnectTimeout: c.ConnectTimeout,
	}
}

// healthAddr returns the address to use for be's health checks.
func (c *Config) healthAddr(be Backend) string {
	if c.HealthPort != 0 && be.Health == "" {
		return be.HTTP[:strings.LastIndexByte(be.HTTP, ':')+1] + strconv.Itoa(c.HealthPort)
	}
	return cmp.Or(be.Health, be.HTTP)
}

// validateHealthAddrs checks that each backend has its own health address, and that the addresses
// suit TCP mode if it is enabled.
func (c *Config) validateHealthAddrs() error {
	byHealth := make(map[string]string)
	for _, be := range c.Backends {
		health := strings.TrimPrefix(c.healthAddr(be), healthcheck.HTTPS)
		if c.TCP && strings.HasPrefix(be.HTTP, healthcheck.HTTPS) {
			return fmt.Errorf("backend %q: tcp forwards all bytes unchanged; "+
				"use HOST:PORT, and health=https://HOST:PORT if the health port uses TLS",
				be.HTTP)
		}
		if c.TCP && be.Health == "" && c.HealthPort == 0 && c.Checks.PrimarySend == "" {
			return fmt.Errorf("backend %q: tcp requires a health port that answers HTTP checks; "+
				"set health-port or health= in each backend, or check the service's own port with primary-send",
				be.HTTP)
		}

		if other := byHealth[health]; other != "" {
			return fmt.Errorf("backends %q and %q have the same health port %s; give each its own, as in http=%s,health=HOST:PORT",
				other, be.HTTP, health, be.HTTP)
		}
		byHealth[health] = be.HTTP

		if err := validateAddr("backend health", c.healthAddr(be)); err != nil {
			return err
		}
	}

	return nil
}
