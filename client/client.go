// Package client is the Go client for dengine. It supports reads, transactions, watches, locks and
// service registration, and depends only on the standard library.
//
// Create a single [Client] and share it between goroutines:
//
//	db, err := client.New(client.Config{URLs: []string{"lb1:8080", "lb2:8080"}})
//
// Keys and values are strings and may contain arbitrary bytes. The package example
// (example_service_test.go) is a complete service with live settings, a lock and a counter.
//
// # Failures and timeouts
//
// After a network error or a status such as 429 or 503, the client retries the request at the next
// address. A write is executed only once, no matter how often it is retried. Callers therefore see no
// error when the leader dies, and do not need their own retry logic.
//
// The exception is a balancer that responds with other_cluster, because the nodes have lost their data.
// The client then uses only that address until it serves a call again.
//
// A call fails with [ErrUnavailable] when its context is done or [Config.Timeout] expires, whichever
// comes first. If a write may have been executed anyway, the error also matches [ErrOutcomeUnknown].
// Any other error from the cluster means that nothing was written.
//
// Once a write has failed or been cancelled, it cannot overwrite the writes that the client starts from
// then on, even if it is still on its way. To ensure this, the next write to any of its keys may take
// one more round trip.
//
// An error describes only its own call. If the context is done, the error matches the context's error
// but not its cause (see [context.Cause]), which in an errgroup is the error of another call.
//
// The timeout does not apply to calls that block by design: [Client.Watch], [Client.Changes],
// [Client.Wait], [Client.Lock] and [Client.Register]. They keep retrying through outages until their
// context is done, and log a warning to the default log/slog logger if an outage persists.
//
// # Concurrent calls
//
// When four or more goroutines call [Client.Get] or make small writes at the same time, the client
// automatically batches their calls into shared requests, which multiplies its throughput. Each call
// keeps its own result, error and deadline, but may wait up to 10 ms for the previous batch. Calls
// with less than 450 ms left are batched only when 32 or more are in progress, and calls with a
// net/http/httptrace trace in their context are always sent alone.
//
// During an outage, only a few of these calls are retried at a time. The rest wait in the client, and
// are sent in batches as soon as the cluster responds again.
//
// Calls that cannot be batched, such as GetMany, List and writes of more than 2 KiB, each need their
// own connection, so they take turns once many are in progress. Renewals of locks and registrations,
// watches and Wait's long polls never wait for other calls.
//
// # Known limits
//
// A write cannot be taken out of a batch that is being sent. If it is cancelled or times out by then,
// it may still be executed along with the batch, and its error matches [ErrOutcomeUnknown].
//
// A delayed copy of the write that acquires a lock or registers a key can arrive after the key has been
// deleted. It then creates the key again, for one TTL. It never replaces a value.
//
// A Client sends at most 64 reads and 64 writes that cannot be batched per round trip, or 640 of each
// per second if the cluster is 100 ms away. For more than that, use several Clients.
//
// A proxy that retries PUT and DELETE, as nginx does by default, can hide the fact that its first
// attempt was executed. The write is still executed only once, but if the cluster then stays down, the
// error may not match [ErrOutcomeUnknown]. Disable such retries; see docs/guides/balancers.md.
//
// A Client reads ca.crt only once, so restart your application after changing the cluster's CA.
//
// This package is in the same module as the servers. Their dependencies are not linked into your
// binary, but they do affect version selection in your module.
//
// See docs/reference/api.md for the underlying HTTP API.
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
	"sync/atomic"
	"time"
)

// Config configures a [Client]. The zero value connects to the cluster specified in the environment or,
// failing that, to the balancer on this machine.
type Config struct {
	// URLs lists the balancers or nodes to connect to, each as HOST:PORT or a URL. It defaults to the
	// comma-separated list in DENGINE_URL, or to 127.0.0.1:8080 if that is unset.
	URLs []string

	// Token is the access token's secret. It defaults to DENGINE_TOKEN.
	Token string

	// Certs is the path of ca.crt or of its directory. The CAs in that file are trusted in addition to
	// the system's. If set, addresses without a scheme use TLS. It defaults to DENGINE_CERTS unless
	// Transport is set.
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

// Consistency specifies how up to date the result of a read must be.
type Consistency string

const (
	// Linearizable reads see every write that was acknowledged before they started.
	Linearizable Consistency = "linearizable"
	// Eventual reads are cheaper but may miss recent writes, even the client's own. Do not use them for
	// data protected by a lock.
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
	unpooled    http.RoundTripper // like transport, but always opens a new connection unless the transport is custom
	timeout     time.Duration
	consistency Consistency
	rotation    rotation
	pool        *seriesPool
	lastStreak  atomic.Pointer[streak] // set by Lock.Release

	// The batchers are nil with a custom transport, which may depend on each call's context.
	reads, writes *batcher
}

// New returns a client, or an error if the configuration is invalid. It does not connect to the
// cluster.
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
		return nil, errors.New("the Transport and Certs settings are mutually exclusive; configure the CAs in the transport")
	}

	scheme := "http://"
	if c.transport == nil {
		transport := newTransport()
		if certs := cmp.Or(cfg.Certs, os.Getenv("DENGINE_CERTS")); certs != "" {
			roots, err := loadRootCAs(certs)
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
		rawURL := strings.TrimRight(strings.TrimSpace(address), "/")
		if !strings.Contains(rawURL, "://") {
			rawURL = scheme + rawURL
		}
		if !isServerURL(rawURL) {
			return nil, fmt.Errorf("url %q: want a single HOST:PORT or an http or https URL", address)
		}
		c.urls = append(c.urls, rawURL)
	}

	c.rotation.size = len(c.urls)
	c.pool = poolFor(c.urls, c.token, cfg.Transport)
	if cfg.Transport == nil {
		c.reads, c.writes = newBatchers(c.consistency, len(c.urls))
	}
	return c, nil
}

func isServerURL(rawURL string) bool {
	u, err := url.Parse(rawURL)
	if err != nil || strings.ContainsAny(rawURL, ",?#@") {
		return false
	}
	return u.Hostname() != "" && (u.Scheme == "http" || u.Scheme == "https")
}

// loadRootCAs returns a pool containing the system's CAs and those in file. If file is a directory, it
// reads the ca.crt in it.
func loadRootCAs(file string) (*x509.CertPool, error) {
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
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("certs: no PEM certificate found in %s", file)
	}
	return roots, nil
}
