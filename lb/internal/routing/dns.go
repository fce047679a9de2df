package routing

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// Host names are resolved in the background, so requests never wait for DNS. Each address becomes a
// separate backend, because checks and requests must reach the same instance. If the name server
// fails, the known addresses are kept. If the name no longer exists, an address is kept only until
// it fails a check, because it may be reassigned to an unrelated host.
//
// With dengine nodes, a shared name such as a Kubernetes Service is used only to discover the
// members, and requests go to the members' own addresses. The balancer keeps polling the shared
// name in case all members move.

// A dnsEntry holds the known addresses for a configured host name.
type dnsEntry struct {
	ips    []netip.Addr // a zero Addr means that the name itself is dialled
	shared bool         // the name has resolved to multiple addresses at some point
}

// hostName returns the DNS name to resolve for a configured backend, or "" if it was given as an IP
// address.
func hostName(a Address) string {
	host := hostOnly(a.HTTP)
	if _, err := netip.ParseAddr(host); err == nil {
		return ""
	}
	return host
}

// resolvedBackends returns the configured backends, with each host name expanded to one backend per
// IP address. r.mu must be held.
func (r *Registry) resolvedBackends() (all []Address) {
	for _, a := range r.cfg.Backends {
		entry := r.names[hostName(a)]
		// If the name is shared, each instance is checked at its own IP, regardless of the host in
		// the health address.
		if !entry.shared && hostOnly(a.HTTP) != hostOnly(a.Health) {
			all = append(all, a)
			continue
		}

		if len(entry.ips) == 0 {
			a.Unresolved = hostName(a) != ""
			all = append(all, a)
		}
		if entry.shared {
			a.Shared = true
			a.ConfiguredName = "" // one ID cannot identify several backends
		}
		for _, ip := range entry.ips {
			a.IP = ip
			all = append(all, a)
		}
	}

	return all[:min(len(all), MaxBackends)]
}

// startLookups starts one goroutine per configured host name to resolve it at the health check
// interval. It first stops any goroutines from the previous configuration. r.mu must be held.
func (r *Registry) startLookups() {
	r.stopLookups()
	ctx, stop := context.WithCancel(r.ctx)
	r.stopLookups = stop

	cfg := r.cfg
	started := make(map[string]bool)
	for _, a := range cfg.Backends {
		host := hostName(a)
		if host == "" || started[host] {
			continue
		}
		started[host] = true

		r.wg.Go(func() {
			for {
				ips, err := cfg.Lookup(ctx, "ip", host)
				if ctx.Err() != nil {
					return
				}
				r.applyLookup(host, ips, err)

				select {
				case <-time.After(cfg.Checks.Interval):
				case <-ctx.Done():
				}
			}
		})
	}
}

// applyLookup updates the backends with the result of a DNS lookup.
func (r *Registry) applyLookup(host string, ips []netip.Addr, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	entry := r.names[host]
	var dnsErr *net.DNSError
	notFound := errors.As(err, &dnsErr) && dnsErr.IsNotFound
	if err == nil {
		entry.ips = instanceAddrs(ips)
		entry.shared = entry.shared || len(entry.ips) > 1
	}

	for _, be := range r.backends {
		if err == nil || hostName(be.Address) != host {
			continue
		}
		if be.Unresolved {
			be.observation = healthcheck.Failure(err)
			r.publish()
		} else if notFound && be.observation.Err != nil { // the address may be reassigned to an unrelated host
			entry.ips = slices.DeleteFunc(entry.ips, func(ip netip.Addr) bool { return ip == be.IP })
		}
	}

	r.names[host] = entry
	if !slices.Equal(r.configured, r.resolvedBackends()) {
		r.updateConfigured()
		r.publish()
	}
}

// instanceAddrs reduces a lookup result to one address per instance, in ascending order. Since
// instances may be dual-stack, IPv6 addresses are used only if there are no IPv4 ones. A single
// dual-stack instance, such as localhost, could be listening on either, so it is represented by the
// zero Addr, which makes the dialer try both.
func instanceAddrs(ips []netip.Addr) []netip.Addr {
	for i, ip := range ips {
		ips[i] = ip.Unmap()
	}
	slices.SortFunc(ips, netip.Addr.Compare) // IPv4 sorts first
	ips = slices.Compact(ips)

	switch v4Count := slices.IndexFunc(ips, netip.Addr.Is6); {
	case v4Count == 1:
		return []netip.Addr{{}}
	case v4Count > 1:
		return ips[:v4Count]
	}
	return ips
}

// updateConfigured replaces the configured backends while keeping the discovered ones. r.mu must be
// held.
func (r *Registry) updateConfigured() {
	before := r.configured
	r.configured = r.resolvedBackends()
	r.apply(r.informedArbiter().AfterReconfiguring(before))
}
