package access

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Settings has the settings of a program that concern security.
type Settings struct {
	Certs             string // directory; empty: there are no certificates
	TLS               string // a certs.Mode
	Tokens            string // file; empty: clients need no token
	NoInsecureWarning bool   // no warnings about open ports

	Kind certs.Kind
	Name string // that the program's certificate must have; "": any
	// Ports returns the ports through which a client can read keys or change something.
	Ports func(*Security) []Port
	// Others returns more warnings of the program.
	Others func(*Security) []string
}

// Security has the certificates of a program, and the tokens of its clients.
type Security struct {
	Certs *certs.Store // nil without TLS
	// Servers is for certs.Store.HostClient. A balancer without TLS has it too, if there is a
	// directory with certificates.
	Servers *certs.Store
	TLS     certs.Mode
	Tokens  *Tokens // nil: clients need no token
	API     API     // of a node; package server sets it before the node opens its other ports

	settings Settings
	log      *zap.Logger
	unusable atomic.Pointer[error] // why the last reload could not use some files; the error may be nil
}

// API describes the port of a node's HTTP API. It is zero if the node has none.
type API struct {
	Listen string        // host:port
	Hosts  http1.Hosts   // names that all HTTP ports of the node accept in the Host header
	Plain  func() uint64 // returns the number of connections without TLS since the start
}

// OpenSecurity reads the certificates and the tokens. now is the clock that decides what has expired.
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
		s.Servers, err = certs.Open(settings.Certs, certs.Other, now, log)
	}
	if err == nil && settings.Tokens != "" {
		s.Tokens, err = Open(settings.Tokens, now, log)
	}
	if err != nil {
		return nil, err
	}
	_ = s.reload() // Warnings reports certificates that are not valid now
	return s, nil
}

// Check returns the warnings that a program with these settings would have, or an error if it could
// not use its files.
func Check(settings Settings) (warnings []string, err error) {
	s, err := OpenSecurity(settings, time.Now, zap.NewNop())
	if err == nil {
		err = *s.unusable.Load()
	}
	if err != nil {
		return nil, err
	}
	return s.Warnings(), nil
}

// reload reads the files again. It returns an error if an operator must replace one. Until then,
// the old content stays in use.
func (s *Security) reload() error {
	var err error
	if s.Servers != nil {
		err = s.Servers.Reload()
	}
	if s.Tokens != nil {
		err = errors.Join(err, s.Tokens.Reload())
	}
	s.unusable.Store(&err)
	return errors.Join(err, s.Servers.Expiring())
}

// Watch reads the files again when they change, until ctx is done. It logs once a day which files must
// be replaced.
func (s *Security) Watch(ctx context.Context) {
	watch(ctx, s.log, s.reload)
}

const (
	reloadInterval   = 4 * time.Second
	reminderInterval = 24 * time.Hour
)

// watch calls check every 4 s until ctx is done, and logs each error once a day.
//
// An error is logged only if the next call returns it too: while files are being copied, they may
// not match for a moment.
func watch(ctx context.Context, log *zap.Logger, check func() error) {
	tick := time.Tick(reloadInterval)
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
		isLasting := current != "" && current == previous
		isDue := current != logged || time.Since(loggedAt) >= reminderInterval
		if isLasting && isDue {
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

// Describe implements prometheus.Collector. It sends nothing, because the metrics depend on the
// settings.
func (s *Security) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (s *Security) Collect(out chan<- prometheus.Metric) {
	out <- prometheus.MustNewConstMetric(warningsDesc, prometheus.GaugeValue, float64(len(s.Problems())))
	for _, e := range s.Servers.Expiries() {
		out <- prometheus.MustNewConstMetric(expiresDesc, prometheus.GaugeValue, float64(e.Expires.Unix()), e.File)
		out <- prometheus.MustNewConstMetric(renewDesc, prometheus.GaugeValue, float64(e.RenewFrom.Unix()), e.File)
	}
	if s.Tokens != nil {
		s.Tokens.found.Collect(out)
	}
}
