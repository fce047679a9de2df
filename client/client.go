// Package client uses the keys of a dengine cluster from another process: reads, transactions,
// watches, locks and registrations. It needs only the standard library.
//
// Make one [Client] for your program, and share it between goroutines:
//
//	db, err := client.New(client.Config{URLs: []string{"lb1:8080", "lb2:8080"}})
//
// Keys and values are strings, and may have any bytes. The example of the package, in
// example_service_test.go, is a whole service with live settings, a lock and a counter.
//
// # Failures and timeouts
//
// After a network error, or a status such as 429 or 503, the client repeats a request at the next
// address. A write is executed once, however often it is repeated. So the caller sees no error when the
// leader dies, and needs no retries of its own.
//
// A call ends when its context ends, or after [Config.Timeout], whichever comes first. It then returns
// [ErrUnavailable]. If a write may have been executed nevertheless, the error is also
// [ErrOutcomeUnknown]. After any other error of the cluster, nothing was written.
//
// The calls that wait have no timeout: [Client.Watch], [Client.Changes], [Client.Wait], [Client.Lock]
// and [Client.Register]. They outlast outages until their context ends, and report a long outage as a
// warning to the default logger of package log/slog.
//
// # Known limits
//
// A Client reads ca.crt once, so restart your program after the cluster has got a new CA.
//
// A proxy that retries PUT and DELETE, as nginx does by default, can hide that its first attempt was
// executed. The write is still executed only once, but if the cluster then stays down, the error can lack
// [ErrOutcomeUnknown]. Turn such retries off; see docs/guides/balancers.md.
//
// The package shares its module with the servers. Your program links none of their dependencies, but
// their versions take part in the version selection of your module.
//
// docs/reference/api.md describes the HTTP API behind this package.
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
	"runtime"
	"strings"
	"syscall"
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
	// excludes Certs. If it has the method CloseIdleConnections, the client calls that after a
	// connection has failed. It must not retry requests. Writes sent through it cannot be withdrawn,
	// so a write that times out while waiting for a leader fails with ErrOutcomeUnknown.
	Transport http.RoundTripper
	// Timeout limits a call with all of its retries. The default is 15 s, which outlasts a failover
	// and a slow cluster. A write is repeated for at most 5 minutes, because the cluster forgets it
	// after 10.
	Timeout time.Duration
	// Consistency is that of Get, GetMany and List. The default is Linearizable, whatever the default
	// of the cluster is. Locks, registrations, watches and Wait are always linearizable.
	Consistency Consistency
}

// Consistency says how recent the result of a read is.
type Consistency string

const (
	// Linearizable reads see every write that was acknowledged before they began.
	Linearizable Consistency = "linearizable"
	// Eventual reads are cheaper, but may miss recent writes, also those of the same client. Do not use
	// them for data that a lock guards.
	Eventual Consistency = "eventual"
)

const defaultTimeout = 15 * time.Second

// Client sends requests to one cluster. It is safe for concurrent use. Create one and share it,
// because each Client has its own connections. There is no Close: connections are closed after 30 s
// of inactivity, or when the Client is garbage collected.
type Client struct {
	urls        []string
	token       string
	transport   http.RoundTripper
	unpooled    http.RoundTripper // is like transport but opens a new connection, if it can
	timeout     time.Duration
	consistency Consistency
	rotation    rotation
}

// New returns a client, or an error if a setting is invalid. It makes no connection.
func New(cfg Config) (*Client, error) {
	c := &Client{
		token:       strings.TrimSpace(cmp.Or(cfg.Token, os.Getenv("DENGINE_TOKEN"))),
		transport:   cfg.Transport,
		unpooled:    cfg.Transport,
		timeout:     cmp.Or(cfg.Timeout, defaultTimeout),
		consistency: cmp.Or(cfg.Consistency, Linearizable),
	}
	switch {
	case c.timeout < 0:
		return nil, fmt.Errorf("timeout is %v: want a positive duration", c.timeout)
	case c.consistency != Linearizable && c.consistency != Eventual:
		return nil, fmt.Errorf("consistency is %q: want %s or %s", c.consistency, Linearizable, Eventual)
	case strings.ContainsFunc(c.token, func(r rune) bool { return r < ' ' || r > '~' }):
		return nil, errors.New("the token contains a line break or other special character; pass only the secret")
	case cfg.Transport != nil && cfg.Certs != "":
		return nil, errors.New("Transport and Certs are mutually exclusive; configure the CAs in the transport")
	}
	scheme := "http://"
	if c.transport == nil {
		transport := newTransport()
		if dir := cmp.Or(cfg.Certs, os.Getenv("DENGINE_CERTS")); dir != "" {
			roots, err := readRoots(dir)
			if err != nil {
				return nil, err
			}
			transport.TLSClientConfig = &tls.Config{RootCAs: roots}
			scheme = "https://"
		}
		unpooled := transport.Clone()
		unpooled.DisableKeepAlives = true
		c.transport = transport
		c.unpooled = unpooled
		runtime.AddCleanup(c, (*http.Transport).CloseIdleConnections, transport)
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
			return nil, fmt.Errorf("url %q: want a single HOST:PORT or an http or https URL", address)
		}
		c.urls = append(c.urls, text)
	}
	c.rotation.size = len(c.urls)
	return c, nil
}

func isServerURL(text string) bool {
	u, err := url.Parse(text)
	if err != nil || strings.ContainsAny(text, ",?#@") {
		return false
	}
	return u.Hostname() != "" && (u.Scheme == "http" || u.Scheme == "https")
}

// readRoots returns the system's CAs and those in dir/ca.crt.
func readRoots(dir string) (*x509.CertPool, error) {
	file := filepath.Join(dir, "ca.crt")
	text, err := os.ReadFile(file)
	if errors.Is(err, syscall.ENOTDIR) {
		return nil, fmt.Errorf("certs: %s is a file; specify the directory that contains ca.crt", dir)
	}
	if err != nil {
		return nil, fmt.Errorf("certs: %w", err)
	}
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	if !roots.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("certs: no PEM certificate found in %s", file)
	}
	return roots, nil
}
