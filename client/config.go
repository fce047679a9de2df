package client

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// Config configures a [Client]. The zero value connects to the cluster specified in the environment or,
// failing that, to the balancer on this machine. Printing or logging it with log/slog omits the token.
type Config struct {
	// URLs lists the balancers or nodes to connect to, each as HOST:PORT or a URL. It defaults to the
	// comma-separated list in DENGINE_URL, or to 127.0.0.1:8080 if that is unset. With a token and no
	// Certs, each address must start with https:// or http://, so that the token is never sent
	// unencrypted by mistake.
	URLs []string

	// Token is the access token's secret. It defaults to DENGINE_TOKEN.
	Token string

	// Certs is the path of ca.crt or of its directory. The CAs in that file are trusted in addition to
	// the system's. If set, all addresses use TLS, and one that starts with http:// is an error. It
	// defaults to DENGINE_CERTS unless Transport is set.
	Certs string

	// Transport, if set, is used to send requests, for example with a custom dialer or TLS
	// configuration. It cannot be combined with Certs and must not retry requests. If it has a
	// CloseIdleConnections method, the client calls it after a connection fails. The client cannot
	// withdraw a pending write through a custom transport, so a write that times out while waiting for
	// a leader fails with ErrOutcomeUnknown. A custom transport also disables batching and the limits
	// on concurrent calls.
	Transport http.RoundTripper

	// Timeout limits the total duration of a call, including retries. It defaults to 15 s, which is
	// long enough for a failover, but not for very slow disks. Writes are never retried for more than
	// 5 minutes, because the cluster only remembers them for 10.
	Timeout time.Duration

	// Consistency applies to Get, GetMany and List. It defaults to Linearizable, regardless of the
	// cluster's default. Locks, registrations, watches and Wait are always linearizable.
	Consistency Consistency
}

// String returns the settings without the token's secret.
func (cfg Config) String() string {
	if cfg.Token != "" {
		cfg.Token = "…"
	}
	return fmt.Sprintf("{URLs:%s Token:%s Certs:%s Transport:%T Timeout:%v Consistency:%s}",
		redact(fmt.Sprint(cfg.URLs)), cfg.Token, redact(cfg.Certs), cfg.Transport, cfg.Timeout, cfg.Consistency)
}

// GoString is like [Config.String], for the %#v verb.
func (cfg Config) GoString() string { return "client.Config" + cfg.String() }

// LogValue is like [Config.String], for log/slog.
func (cfg Config) LogValue() slog.Value { return slog.StringValue(cfg.String()) }

// Consistency specifies how up to date the result of a read must be.
type Consistency string

const (
	// Linearizable reads see every write that was acknowledged before they started.
	Linearizable Consistency = "linearizable"
	// Eventual reads are cheaper but may miss recent writes, even the client's own. Do not use them for
	// data protected by a lock.
	Eventual Consistency = "eventual"
)

var (
	// secretRE matches a token's secret, even if it has lost a few of its 43 random characters.
	secretRE = regexp.MustCompile(`dng_[\w-]{32,}`)

	// credentialsRE matches the parts of an address that may hold any other secret.
	credentialsRE = regexp.MustCompile(`[^\s\[]*@|[?#][^\s\]]*`)
)

// redact returns a setting without any secrets that have ended up in it.
func redact(text string) string {
	return secretRE.ReplaceAllLiteralString(credentialsRE.ReplaceAllLiteralString(text, "…"), "dng_…")
}

// parseAddress returns the base URL for one of Config.URLs. It contains no secret, so errors can quote
// it.
func parseAddress(address string, requireTLS, requireScheme bool) (string, error) {
	rawURL := strings.TrimRight(strings.TrimSpace(address), "/")
	switch {
	case strings.Contains(rawURL, "://"):
	case requireTLS:
		rawURL = "https://" + rawURL
	default:
		rawURL = "http://" + rawURL
	}

	switch {
	case redact(address) != address:
		return "", fmt.Errorf("url %q: want a single HOST:PORT or an http or https URL, without credentials or a query; "+
			"a token's secret belongs in DENGINE_TOKEN", redact(address))
	case !isServerURL(rawURL):
		return "", fmt.Errorf("url %q: want a single HOST:PORT or an http or https URL", address)
	case requireTLS && !strings.HasPrefix(strings.ToLower(rawURL), "https:"):
		return "", fmt.Errorf("url %q is unencrypted, but certificates are configured; use https://, or unset certs and DENGINE_CERTS",
			address)
	case requireScheme && !strings.Contains(address, "://"):
		return "", fmt.Errorf("url %q has no scheme, so the token could be sent unencrypted by mistake; "+
			"set DENGINE_CERTS or use https:// for TLS, or use %s if the cluster has no TLS", address, rawURL)
	}
	return rawURL, nil
}

func isServerURL(rawURL string) bool {
	u, err := url.Parse(rawURL)
	if err != nil || strings.Contains(rawURL, ",") {
		return false
	}
	return u.Hostname() != "" && (u.Scheme == "http" || u.Scheme == "https")
}

// loadRootCAs returns a pool containing the system's CAs and those in file. If file is a directory, it
// reads the ca.crt in it.
func loadRootCAs(file string) (*x509.CertPool, error) {
	if secretRE.MatchString(file) {
		return nil, errors.New("certs contains a token's secret: want the path of ca.crt or of its directory")
	}
	if info, err := os.Stat(file); err == nil && info.IsDir() {
		file = filepath.Join(file, "ca.crt")
	}
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("certs: %w", err)
	}

	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	if !roots.AppendCertsFromPEM(bytes.ReplaceAll(pem, []byte("\uFEFF"), nil)) {
		return nil, fmt.Errorf("certs: no PEM certificate found in %s", file)
	}
	return roots, nil
}
