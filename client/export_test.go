package client

import (
	"net/http"
	"net/url"
	"sync/atomic"
	"time"
)

var DialFirst = dialFirst

// HoldBatches makes an idle client batch every eligible call, and keeps its next batches open until
// release is called. waiting returns the number of calls in them.
func (c *Client) HoldBatches() (waiting func() int, release func()) {
	gate := make(chan struct{})
	batchers := []*batcher{c.reads, c.writes, c.writes.large}
	c.writes.active.Store(minUrgentConcurrency)
	for _, b := range batchers {
		b.previous = gate
		b.delay = time.Hour
	}

	waiting = func() (n int) {
		for _, b := range batchers {
			b.mu.Lock()
			if b.open != nil {
				n += len(b.open.calls)
			}
			b.mu.Unlock()
		}
		return n
	}
	return waiting, func() { close(gate) }
}

// CountRequests counts the requests that a new client sends on pooled connections.
func (c *Client) CountRequests() *atomic.Int32 {
	var count atomic.Int32
	c.transport.(*http.Transport).Proxy = func(*http.Request) (*url.URL, error) {
		count.Add(1)
		return nil, nil
	}
	return &count
}

// EnableBatching makes a new client batch its calls although it has a custom transport.
func (c *Client) EnableBatching() {
	// Batches compare the transports, so they have to be pointers.
	c.transport = &struct{ http.RoundTripper }{c.transport}
	c.unpooled = c.transport
	c.reads, c.writes = newBatchers(c.consistency, len(c.urls))
}

// SetUnpooled replaces the transport for attempts that need a new connection.
func (c *Client) SetUnpooled(transport http.RoundTripper) { c.unpooled = transport }

// ReadsPerBatch returns how many reads the client expects to fit in a response.
func (c *Client) ReadsPerBatch() int { return int(c.reads.format.(*readFormat).fit.Load()) }
