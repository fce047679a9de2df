package dial

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	lookupWait    = 50 * time.Millisecond // for the DNS server, if the host's last address is known
	lookupTimeout = 10 * time.Second      // for a late response, which later connections profit from
	maxHosts      = 4096                  // other programs can make a node connect to names of their choice
)

// hosts has the last address that worked for each host name. The zero value is ready for use.
type hosts struct {
	mu   sync.Mutex
	last map[string]string
}

// knownHosts is shared by the whole process, as the resolver is. So the address that a health check
// has learned also serves the first request to another port of that host.
var knownHosts hosts

// Once makes one attempt to connect to addr (host:port) with d. If the DNS server fails or is
// slow, Once uses the last address that worked for the host: one lost machine can take both the
// leader and a DNS server. Each response takes precedence, also "no such host", because the old
// address may belong to another service by then.
func Once(ctx context.Context, d *net.Dialer, addr string) (net.Conn, error) {
	return knownHosts.dial(ctx, d, addr)
}

func (h *hosts) dial(ctx context.Context, d *net.Dialer, addr string) (net.Conn, error) {
	host, port, _ := net.SplitHostPort(addr) // d reports a malformed address
	if ip := h.choose(d.Resolver, host); ip != "" {
		return d.DialContext(ctx, "tcp", net.JoinHostPort(ip, port))
	}
	conn, err := d.DialContext(ctx, "tcp", addr)
	if _, notIP := netip.ParseAddr(host); err == nil && notIP != nil {
		ip, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
		h.store(host, ip)
	}
	return conn, err
}

// choose returns the IP address at which to connect to a host, or "" if the dialer must resolve the
// name: the host is new, or has no address or several.
func (h *hosts) choose(resolver *net.Resolver, host string) string {
	h.mu.Lock()
	last := h.last[host]
	h.mu.Unlock()
	if last == "" {
		return ""
	}
	chosen := make(chan string, 1)
	go func() { chosen <- h.refresh(resolver, host, last) }() // ends after lookupTimeout
	select {
	case ip := <-chosen:
		return ip
	case <-time.After(lookupWait):
		return last
	}
}

// refresh looks a host up, replaces its last address if that is outdated, and returns what choose
// does.
func (h *hosts) refresh(resolver *net.Resolver, host, last string) string {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	ips, err := resolver.LookupHost(ctx, host)
	var failure *net.DNSError
	switch {
	case errors.As(err, &failure) && failure.IsNotFound:
		h.store(host, "")
	case len(ips) == 0:
		return last
	case !slices.Contains(ips, last):
		h.store(host, ips[0])
	}
	if len(ips) == 1 {
		return ips[0]
	}
	return ""
}

// store records the address of a host, or forgets the host if ip is empty.
func (h *hosts) store(host, ip string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.last == nil {
		h.last = make(map[string]string)
	}
	delete(h.last, host)
	if ip != "" && len(h.last) < maxHosts {
		h.last[host] = ip
	}
}
