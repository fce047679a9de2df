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

// Client holds a Listener's state for one connection.
type Client struct {
	idleSince atomic.Int64 // timestamp when the connection became idle, or the sentinel busy or gone
	index     int          // index in Listener.clients
	from      netip.Addr
	owner     Owner
}

// RemoteIP returns the IP address of c's peer, or the zero value if it has none.
func RemoteIP(c net.Conn) netip.Addr {
	from, _ := netip.ParseAddrPort(c.RemoteAddr().String())
	return from.Addr()
}

// ClientFor returns the Client for a connection that has a LimiterClient method. It returns nil if
// the connection is not tracked by a Listener.
func ClientFor(c net.Conn) *Client {
	if counted, ok := c.(interface{ LimiterClient() *Client }); ok {
		return counted.LimiterClient()
	}
	return nil
}

// An Owner serves a connection and closes it when it is evicted.
type Owner interface {
	// CloseSoon closes the connection or tells its goroutine to do so. The connection may already
	// be closed.
	CloseSoon()
}

// Sentinel values for Client.idleSince.
const (
	busy = math.MinInt64 + iota
	gone // evicted or closed
)

// processStart is the reference point for timestamps, which keeps them monotonic.
var processStart = time.Now()

func timestamp(t time.Time) int64 { return int64(t.Sub(processStart)) }

// SetBusy marks the connection as busy and must be called before executing a request. It returns
// false if the connection is being evicted. In that case the request must not be executed, because
// the client would never see the response.
func (c *Client) SetBusy() bool {
	for {
		since := c.idleSince.Load()
		if since == gone {
			return false
		}
		if since == busy || c.idleSince.CompareAndSwap(since, busy) {
			return true
		}
	}
}

// SetIdle marks the connection as idle as of now. It must be called once all requests have been
// answered.
func (c *Client) SetIdle(now time.Time) {
	if since := c.idleSince.Load(); since != gone {
		c.idleSince.CompareAndSwap(since, timestamp(now)) // fails if the connection has just been evicted
	}
}

// idleClients caches the eviction candidates found by findIdle.
type idleClients struct {
	from   netip.Addr   // if set, only clients from this address are included
	oldest []idleClient // sorted with the longest-idle client last
}

type idleClient struct {
	client *Client
	since  int64 // timestamp when it became idle
}

// matches reports whether c passes the address filter. Reassign may have changed its address since
// findIdle ran.
func (i *idleClients) matches(c *Client) bool { return !i.from.IsValid() || c.from == i.from }

// findIdle collects the oldest eighth of the idle clients, which amortises one scan over many
// evictions. Any client that becomes idle later is newer than all of them. l.mu must be held.
func (l *Listener) findIdle(idle *idleClients) {
	for _, c := range l.clients {
		if since := c.idleSince.Load(); since != busy && since != gone && idle.matches(c) {
			idle.oldest = append(idle.oldest, idleClient{c, since})
		}
	}

	slices.SortFunc(idle.oldest, func(a, b idleClient) int { return cmp.Compare(a.since, b.since) })
	if keep := len(idle.oldest)/8 + 1; keep < len(idle.oldest) {
		clear(idle.oldest[keep:])
		idle.oldest = idle.oldest[:keep]
	}
	slices.Reverse(idle.oldest)
}
