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
	lookupWait    = 50 * time.Millisecond // how long to wait for DNS before using the cached address
	lookupTimeout = 10 * time.Second      // a late response still updates the cache for future dials
	maxHosts      = 4096                  // bounded because others can make a node dial arbitrary names
)

// hostCache stores the last known good address for each host name. The zero value is ready to use.
type hostCache struct {
	mu   sync.Mutex
	last map[string]string
}

// knownHosts is process-wide, like the resolver. This way, an address learned by a health check is
// available for the first request to another port on the same host.
var knownHosts hostCache

// Once makes a single attempt to connect to addr (host:port) using d. If DNS fails or is slow, it
// falls back to the host's last known good address, since one machine failure can take out both the
// leader and a DNS server. Any DNS answer, even "no such host", overrides the cache, because the
// old address may have been reassigned to another service.
func Once(ctx context.Context, d *net.Dialer, addr string) (net.Conn, error) {
	return knownHosts.dial(ctx, d, addr)
}

func (h *hostCache) dial(ctx context.Context, d *net.Dialer, addr string) (net.Conn, error) {
	host, port, _ := net.SplitHostPort(addr) // the dialer will report a malformed address
	if ip := h.resolve(d.Resolver, host); ip != "" {
		return d.DialContext(ctx, "tcp", net.JoinHostPort(ip, port))
	}

	conn, err := d.DialContext(ctx, "tcp", addr)
	if _, parseErr := netip.ParseAddr(host); err == nil && parseErr != nil {
		ip, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
		h.store(host, ip)
	}
	return conn, err
}

// resolve returns the IP address to dial for host. It returns "" to leave resolution to the dialer
// if the host is not cached or does not have exactly one address.
func (h *hostCache) resolve(resolver *net.Resolver, host string) string {
	h.mu.Lock()
	last := h.last[host]
	h.mu.Unlock()
	if last == "" {
		return ""
	}

	resolved := make(chan string, 1)
	go func() { resolved <- h.refresh(resolver, host, last) }() // exits within lookupTimeout
	select {
	case ip := <-resolved:
		return ip
	case <-time.After(lookupWait):
		return last
	}
}

// refresh looks up host and updates the cache if it is stale. The result has the same meaning as
// for resolve.
func (h *hostCache) refresh(resolver *net.Resolver, host, last string) string {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()

	ips, err := resolver.LookupHost(ctx, host)
	var dnsErr *net.DNSError
	switch {
	case errors.As(err, &dnsErr) && dnsErr.IsNotFound:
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

// store caches the address for host, or removes the entry if ip is empty.
func (h *hostCache) store(host, ip string) {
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
