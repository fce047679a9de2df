package connlimit

import (
	"cmp"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// Client is what a Listener keeps for each connection that it counts.
type Client struct {
	idle   atomic.Int64 // when the connection became idle, as a stamp; or busy, or gone
	index  int          // index in Listener.clients
	from   netip.Addr
	holder Holder
}

// AddressOf returns the address of a connection's client without the port, or the zero value if the
// connection has none.
func AddressOf(c net.Conn) netip.Addr {
	from, _ := netip.ParseAddrPort(c.RemoteAddr().String())
	return from.Addr()
}

// ClientOf returns the Client of a connection that has a method CountsFor. It returns nil if no
// Listener counts the connection.
func ClientOf(c net.Conn) *Client {
	if counted, ok := c.(interface{ CountsFor() *Client }); ok {
		return counted.CountsFor()
	}
	return nil
}

// Holder serves a connection.
type Holder interface {
	// CloseSoon closes the connection, or makes the goroutine that serves it do so. The connection
	// may have been closed before.
	CloseSoon()
}

// Values of Client.idle that are not a time.
const (
	busy = math.MinInt64 + iota
	gone // evicted, or closed
)

// processStart is the time from which stamps count, so that they are monotonic.
var processStart = time.Now()

func stamp(t time.Time) int64 { return int64(t.Sub(processStart)) }

// SetBusy marks the connection as busy. It must be called before a request is executed. It returns
// false if the connection is being evicted: the request must not be executed then, because the
// client would not get the response.
func (c *Client) SetBusy() bool {
	for {
		since := c.idle.Load()
		if since == gone {
			return false
		}
		if since == busy || c.idle.CompareAndSwap(since, busy) {
			return true
		}
	}
}

// SetIdle marks the connection as idle since now. It must be called once all requests have a
// response.
func (c *Client) SetIdle(now time.Time) {
	if since := c.idle.Load(); since != gone {
		c.idle.CompareAndSwap(since, stamp(now)) // fails if the connection has just been evicted
	}
}

// idleClients are clients that were idle when findIdle ran.
type idleClients struct {
	from   netip.Addr   // the address of all of them; the zero value if they have any address
	oldest []idleClient // the client that has been idle for longest is at the end
}

type idleClient struct {
	client *Client
	since  int64 // stamp since when it was idle
}

// has reports whether a client's address matches. Attribute can change the address after findIdle.
func (i *idleClients) has(c *Client) bool { return !i.from.IsValid() || c.from == i.from }

// findIdle fills idle with the eighth of the idle clients that have been idle for longest, so that
// one scan is enough for many evictions. Clients that become idle later do not belong there. The
// caller holds the lock.
func (l *Listener) findIdle(idle *idleClients) {
	for _, c := range l.clients {
		if since := c.idle.Load(); since != busy && since != gone && idle.has(c) {
			idle.oldest = append(idle.oldest, idleClient{c, since})
		}
	}
	slices.SortFunc(idle.oldest, func(a, b idleClient) int { return cmp.Compare(a.since, b.since) })
	if kept := len(idle.oldest)/8 + 1; kept < len(idle.oldest) {
		clear(idle.oldest[kept:])
		idle.oldest = idle.oldest[:kept]
	}
	slices.Reverse(idle.oldest)
}
