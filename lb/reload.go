package lb

import (
	"errors"
	"fmt"
)

// Reload replaces the configuration without closing a connection. Requests in progress keep the old settings. The listening
// addresses cannot change. If Reload returns an error, nothing has changed.
func (b *Balancer) Reload(cfg Config) error {
	b.reloading.Lock()
	defer b.reloading.Unlock()
	switch old := b.cfg.Load(); {
	case b.ctx.Err() != nil:
		return errors.New("reload: the balancer has ended: make another with New")
	case cfg.Listen != old.Listen:
		return fmt.Errorf("reload: listen cannot change from %q to %q: start the balancer again", old.Listen, cfg.Listen)
	case cfg.Admin != old.Admin:
		return fmt.Errorf("reload: admin cannot change from %q to %q: start the balancer again", old.Admin, cfg.Admin)
	case cfg.TCP != old.TCP || cfg.ListenReplicas != old.ListenReplicas:
		return errors.New("reload: tcp and listen-replicas cannot change: start the balancer again")
	case cfg.Certs != old.Certs || cfg.TLS != old.TLS || cfg.Tokens != old.Tokens || cfg.Insecure != old.Insecure:
		return errors.New("reload: insecure, certs, tls and tokens cannot change: start the balancer again")
	}
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("reload: %w", err)
	}
	access, err := cfg.accessLog()
	if err != nil {
		return fmt.Errorf("reload: %w", err)
	}
	cfg = cfg.fit(b.log)
	b.cfg.Store(&cfg)
	b.settings.Store(cfg.settings())
	b.traffic.Access.Use(access)
	b.registry.Reload(b.routingConfig(&cfg))
	b.server.SetLimits(cfg.limits())
	b.stream.Configure(cfg.stream())
	b.sessions.Enable(cfg.tuning.Identities)
	b.log.Info("settings reloaded")
	return nil
}

// ReopenAccessLog opens the access log again, with the present settings. If the file was renamed, the log continues in a new
// file. Reload does the same.
func (b *Balancer) ReopenAccessLog() error {
	b.reloading.Lock()
	defer b.reloading.Unlock()
	access, err := b.cfg.Load().accessLog()
	if err == nil {
		b.traffic.Access.Use(access)
	}
	return err
}
