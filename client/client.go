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
// Once a cluster has answered, the client does not fail over to an address that leads to an unrelated
// one. It does follow a recovered or restored cluster, and a new one at the address that it was using.
// If a balancer responds with other_cluster, because the nodes have lost their data, the client uses
// only that address until it serves a call again.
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
// [Client.Mirror], [Client.Wait], [Client.Lock] and [Client.Register]. They keep retrying through outages
// until their context is done, and log a warning to the default log/slog logger if an outage persists.
//
// # Concurrent calls
//
// When four or more goroutines call [Client.Get] or write at the same time, the client
// automatically batches their calls into shared requests, which multiplies its throughput. Each call
// keeps its own result, error and deadline, but may wait up to 10 ms for the previous batch. Calls
// with less than 450 ms left are batched only when 32 or more are in progress, and calls with a
// net/http/httptrace trace in their context are always sent alone.
//
// During an outage, only a few of these calls are retried at a time. The rest wait in the client, and
// are sent in batches as soon as the cluster responds again.
//
// Calls that cannot be batched, such as GetMany, List and writes of more than 50 kB, each need their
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
// A Client sends at most 64 reads and 64 writes that are large or cannot be batched per round trip, or
// 640 of each per second if the cluster is 100 ms away. Writes are large from 2 KiB, and reads from
// about 8 kB. For more than that, use several Clients.
//
// A proxy that retries PUT and DELETE, as nginx does by default, can hide the fact that its first
// attempt was executed. The write is still executed only once, but if the cluster then stays down, the
// error may not match [ErrOutcomeUnknown]. Disable such retries; see docs/guides/proxies.md.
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
	"errors"
	"fmt"
	"net/http"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"time"
)

const defaultTimeout = 15 * time.Second

// Client sends requests to one cluster. It is safe for concurrent use. Create one and share it,
// because each Client has its own connections. There is no Close: connections are closed after 30 s
// of inactivity, or when the Client is garbage collected.
type Client struct {
	urls        []string
	token       func() string // a function, so that printing a Client cannot reveal the secret
	transport   http.RoundTripper
	unpooled    http.RoundTripper // like transport, but always opens a new connection unless the transport is custom
	timeout     time.Duration
	consistency Consistency
	rotation    rotation
	origins     originGuard
	pool        *seriesPool
	lastStreak  atomic.Pointer[streak] // set by Lock.Release
	largeKeys   largeKeys

	// The batchers are nil with a custom transport, which may depend on each call's context.
	reads, writes *batcher
}

// New returns a client, or an error if the configuration is invalid. It does not connect to the
// cluster.
func New(cfg Config) (*Client, error) {
	token := strings.TrimSpace(cmp.Or(cfg.Token, os.Getenv("DENGINE_TOKEN")))
	c := &Client{
		token:       func() string { return token },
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
	case strings.ContainsFunc(token, func(r rune) bool { return r < ' ' || r > '~' }):
		return nil, errors.New("the token contains a line break or other special character; pass only the secret")
	case cfg.Transport != nil && cfg.Certs != "":
		return nil, errors.New("the Transport and Certs settings are mutually exclusive; configure the CAs in the transport")
	}

	var requireTLS bool
	if c.transport == nil {
		transport := newTransport()
		if certs := cmp.Or(cfg.Certs, os.Getenv("DENGINE_CERTS")); certs != "" {
			roots, err := loadRootCAs(certs)
			if err != nil {
				return nil, err
			}
			transport.TLSClientConfig = &tls.Config{RootCAs: roots}
			requireTLS = true
		}

		unpooled := transport.Clone()
		unpooled.DisableKeepAlives = true
		c.transport = transport
		c.unpooled = unpooled
		runtime.AddCleanup(c, (*http.Transport).CloseIdleConnections, transport)
	}

	addresses := cfg.URLs
	requireScheme := token != "" && !requireTLS
	if len(addresses) == 0 {
		list := os.Getenv("DENGINE_URL")
		addresses = strings.Split(cmp.Or(list, "127.0.0.1:8080"), ",")
		requireScheme = requireScheme && list != ""
	}
	for _, address := range addresses {
		rawURL, err := parseAddress(address, requireTLS, requireScheme)
		if err != nil {
			return nil, err
		}
		c.urls = append(c.urls, rawURL)
	}

	c.rotation.size = len(c.urls)
	c.pool = poolFor(c.urls, token, cfg.Transport)
	if cfg.Transport == nil {
		c.reads, c.writes = newBatchers(c.consistency, len(c.urls))
	}
	return c, nil
}
