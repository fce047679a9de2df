package access

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Settings holds the security configuration of a node or balancer.
type Settings struct {
	Certs             string // certificate directory, if any
	TLS               string // a certs.Mode
	Tokens            string // tokens file; if empty, no token is required
	StaticTokens      bool   // read Tokens only once
	NoInsecureWarning bool   // suppress warnings about unprotected ports

	Kind certs.Kind
	Name string // name that our certificate must be valid for; if empty, any name will do

	// Ports lists the ports on which clients can read keys or make changes. Like ExtraWarnings, it
	// is supplied by package lb or package engine.
	Ports func(*Security) []Port
	// ExtraWarnings returns any warnings that are specific to the node or balancer.
	ExtraWarnings func(*Security) []string
}

// Security holds a process's certificates and the tokens that it accepts from clients.
type Security struct {
	Certs *certs.Store // nil if TLS is off
	// Servers is used to verify servers with certs.Store.HostClient. Unlike Certs, it is also set
	// on a balancer that has a certificate directory but has TLS turned off.
	Servers *certs.Store
	TLS     certs.Mode
	Tokens  *Tokens // nil if no token is required
	API     API     // nodes only; set by package server before the node opens its other ports

	settings  Settings
	log       *zap.Logger
	logged    []string              // problems that LogProblems has reported
	certsErr  atomic.Pointer[error] // result of the last reload; points to nil on success
	tokensErr atomic.Pointer[error] // likewise
}

// API describes a node's HTTP API port. It is the zero value if the node does not serve the API.
type API struct {
	Listen         string        // host:port
	Hosts          http1.Hosts   // Host header values accepted on all of the node's HTTP ports
	PlaintextConns func() uint64 // returns the number of unencrypted connections accepted so far
}

// DefaultHosts returns the names under which a listener serves keys or admin endpoints if allowed-hosts
// is not set; see http1.LoopbackHosts. With tokens, any name will do, since a web page has no token.
func (s *Security) DefaultHosts(addr net.Addr, own ...string) http1.Hosts {
	if s.Tokens != nil {
		return nil
	}
	return http1.LoopbackHosts(addr, own...)
}

// OpenSecurity loads the certificates and tokens. The now function is used to check for expiry.
func OpenSecurity(settings Settings, now func() time.Time, log *zap.Logger) (s *Security, err error) {
	s = &Security{settings: settings, log: log.Named("access")}
	s.TLS, err = certs.Mode(settings.TLS).Resolve(settings.Certs)
	if err != nil {
		return nil, err
	}

	switch {
	case s.TLS != certs.Off:
		s.Certs, err = certs.OpenAs(settings.Certs, settings.Kind, settings.Name, now, log)
		s.Servers = s.Certs
	case settings.Certs != "" && settings.Kind == certs.Balancer:
		s.Servers, err = certs.OpenForBackends(settings.Certs, now, log)
	}
	if err != nil {
		return nil, err
	}

	if settings.Tokens != "" {
		if s.Tokens, err = openTokens(settings, now, log); err != nil {
			return nil, err
		}
	}

	s.tokensErr.Store(new(error))
	_ = s.reloadCerts() // expired or not yet valid certificates are reported by Warnings
	return s, nil
}

// Check returns the warnings that settings would produce, or an error if any of the files is
// unusable.
func Check(settings Settings) (warnings []string, err error) {
	s, err := OpenSecurity(settings, time.Now, zap.NewNop())
	if err != nil {
		return nil, err
	}
	if err := *s.certsErr.Load(); err != nil {
		return nil, err
	}
	return s.Warnings(), nil
}

// reloadCerts rereads the certificates. It returns an error if a file needs to be replaced. The
// previous contents of an unusable file remain in effect.
func (s *Security) reloadCerts() error {
	var err error
	if s.Servers != nil {
		err = s.Servers.Reload()
	}
	s.certsErr.Store(&err)
	return errors.Join(err, s.Servers.Expiring())
}

// pollTokens rereads the tokens file. It returns an error if the file needs to be fixed.
func (s *Security) pollTokens() error {
	err := s.Tokens.poll()
	s.tokensErr.Store(&err)
	return err
}

// Watch reloads the files as they change, until ctx is done. It logs a daily reminder about any
// that need to be replaced.
func (s *Security) Watch(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()

	if s.Tokens != nil {
		wg.Go(func() { watch(ctx, s.log, pollInterval, s.pollTokens) })
	}
	watch(ctx, s.log, certsInterval, s.reloadCerts)
}

const (
	certsInterval    = 4 * time.Second
	reminderInterval = 24 * time.Hour
)

// watch calls check at the given interval until ctx is done, logging each error once a day.
//
// An error is only logged if it occurs twice in a row, since files can be briefly inconsistent
// while they are being copied.
func watch(ctx context.Context, log *zap.Logger, interval time.Duration, check func() error) {
	tick := time.Tick(interval)
	var previous, logged string
	var loggedAt time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}

		current := ""
		if err := check(); err != nil {
			current = err.Error()
		}

		persistent := current != "" && current == previous
		due := current != logged || time.Since(loggedAt) >= reminderInterval
		if persistent && due {
			log.Warn("certificates or tokens need to be replaced", zap.String("error", current))
			logged = current
			loggedAt = time.Now()
		}
		previous = current
	}
}

var (
	warningsDesc = prometheus.NewDesc("dengine_security_warnings",
		"Warnings in /status about unusable files and unprotected ports. Certificate expiry has separate metrics.",
		nil, nil)
	expiresDesc = prometheus.NewDesc("dengine_tls_expires_timestamp_seconds",
		"Expiry time of the certificate in a file, as a Unix timestamp.", []string{"file"}, nil)
	renewDesc = prometheus.NewDesc("dengine_tls_renew_timestamp_seconds",
		"Time when the certificate in a file is due for renewal, as a Unix timestamp.", []string{"file"}, nil)
)

// Describe implements prometheus.Collector. It sends no descriptors, because the set of metrics
// depends on the configuration.
func (s *Security) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (s *Security) Collect(out chan<- prometheus.Metric) {
	out <- prometheus.MustNewConstMetric(warningsDesc, prometheus.GaugeValue, float64(len(s.Problems())))
	for _, e := range s.Servers.Expiries() {
		out <- prometheus.MustNewConstMetric(expiresDesc, prometheus.GaugeValue, float64(e.Expires.Unix()), e.File)
		out <- prometheus.MustNewConstMetric(renewDesc, prometheus.GaugeValue, float64(e.RenewFrom.Unix()), e.File)
	}
	if s.Tokens != nil {
		s.Tokens.lookups.Collect(out)
	}
}
