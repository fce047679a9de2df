// Package client uses the keys of a dengine cluster from another process: reads, transactions,
// watches, locks and registrations. It needs only the standard library.
//
// After a network error, or the status 502, 503 or 504, a request is repeated at the next address.
// A write is executed once, however often it is repeated. Keys and values may have any bytes.
//
// Calls that outlast an outage report it as a warning to the default logger of package log/slog.
// docs/api.md describes the HTTP API behind this package.
package client

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"
)

// Config has the settings of a Client. The zero value connects to the cluster that the environment
// names, or to the balancer on this machine.
type Config struct {
	// URLs has addresses of balancers or nodes, each as HOST:PORT or as a URL. The default is the list
	// in DENGINE_URL, separated by commas, or else 127.0.0.1:8080.
	URLs []string
	// Token is the secret of a token. The default is DENGINE_TOKEN.
	Token string
	// Certs is a directory with ca.crt, whose CAs are trusted beside those of the system. With Certs,
	// addresses without a scheme use TLS. The default is DENGINE_CERTS, unless Transport is set.
	Certs string
	// Transport sends the requests, if they need another dialer or other settings for TLS. It
	// excludes Certs.
	Transport http.RoundTripper
	// Timeout is how long a request is repeated after its first failure. The default is 15 s. A write
	// is repeated for at most 5 minutes, because the cluster forgets it after 10.
	Timeout time.Duration
}

// Client sends requests to one cluster. It is safe for concurrent use, and needs no closing.
type Client struct {
	urls      []string
	token     string
	transport http.RoundTripper
	timeout   time.Duration
	current   atomic.Int64 // position of the URL that gets the next request
}

// New returns a client, or an error if a setting is invalid. It makes no connection.
func New(cfg Config) (*Client, error) {
	c := &Client{
		token:     strings.TrimSpace(cmp.Or(cfg.Token, os.Getenv("DENGINE_TOKEN"))),
		transport: cfg.Transport,
		timeout:   cmp.Or(cfg.Timeout, 15*time.Second),
	}
	switch {
	case c.timeout < 0:
		return nil, fmt.Errorf("timeout is %v: want a positive duration", c.timeout)
	case strings.ContainsFunc(c.token, func(r rune) bool { return r < ' ' || r > '~' }):
		return nil, errors.New("the token has a line break or another special character: pass only its secret")
	case cfg.Transport != nil && cfg.Certs != "":
		return nil, errors.New("both Transport and Certs are set: put the CAs into the transport")
	}
	scheme := "http://"
	if c.transport == nil {
		// Idle connections end by themselves, so the client needs no Close.
		transport := &http.Transport{MaxIdleConnsPerHost: 128, IdleConnTimeout: 30 * time.Second}
		if dir := cmp.Or(cfg.Certs, os.Getenv("DENGINE_CERTS")); dir != "" {
			roots, err := readRoots(filepath.Join(dir, "ca.crt"))
			if err != nil {
				return nil, err
			}
			transport.TLSClientConfig = &tls.Config{RootCAs: roots}
			scheme = "https://"
		}
		c.transport = transport
	}
	addresses := cfg.URLs
	if len(addresses) == 0 {
		addresses = strings.Split(cmp.Or(os.Getenv("DENGINE_URL"), "127.0.0.1:8080"), ",")
	}
	for _, address := range addresses {
		text := strings.TrimRight(strings.TrimSpace(address), "/")
		if !strings.Contains(text, "://") {
			text = scheme + text
		}
		if !isServerURL(text) {
			return nil, fmt.Errorf("url %q: want one HOST:PORT, or one URL with http or https", address)
		}
		c.urls = append(c.urls, text)
	}
	return c, nil
}

func isServerURL(text string) bool {
	u, err := url.Parse(text)
	if err != nil || strings.ContainsAny(text, ",?#@") {
		return false
	}
	return u.Hostname() != "" && (u.Scheme == "http" || u.Scheme == "https")
}

// readRoots returns the CAs of the system and those in a file.
func readRoots(file string) (*x509.CertPool, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("certs: %w", err)
	}
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	if !roots.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("certs: %s has no certificate in PEM format", file)
	}
	return roots, nil
}
