package routing

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"
)

// The rules in this file are explained under "Names" in lb/DESIGN.md.

// A dnsEntry holds the known addresses for a configured host name.
type resolution struct {
	ips      []netip.Addr // a zero Addr means that the name itself is dialled
	isShared bool         // the name has resolved to multiple addresses at some point
}

// hostName returns the DNS name to resolve for a configured backend, or "" if it was given as an IP
// address.
func (a Address) hostName() string {
	host := hostOf(a.HTTP)
	if _, err := netip.ParseAddr(host); err == nil {
		return ""
	}
	return host
}

// resolvedBackends returns the configured backends, with each host name expanded to one backend per
// IP address. r.mu must be held.
func (g *Registry) resolved() (all []Address) {
	for _, a := range g.cfg.Backends {
		name := g.names[a.hostName()]
		// If the name is shared, each instance is checked at its own IP, regardless of the host in
		// the health address.
		if !name.isShared && hostOf(a.HTTP) != hostOf(a.Health) {
			all = append(all, a)
			continue
		}

		if len(name.ips) == 0 {
			a.IsUnresolved = a.hostName() != ""
			all = append(all, a)
		}
		if name.isShared {
			a.IsShared = true
			a.ID = "" // one ID cannot identify several backends
		}
		for _, ip := range name.ips {
			a.IP = ip
			all = append(all, a)
		}
	}

	return all[:min(len(all), MaxBackends)]
}

// startLookups starts one goroutine per configured host name to resolve it at the health check
// interval. It first stops any goroutines from the previous configuration. r.mu must be held.
func (g *Registry) followNames() {
	g.stopLookups()
	ctx, stop := context.WithCancel(g.ctx)
	g.stopLookups = stop

	cfg := g.cfg
	isFollowed := make(map[string]bool)
	for _, a := range cfg.Backends {
		host := a.hostName()
		if host == "" || isFollowed[host] {
			continue
		}
		isFollowed[host] = true

		g.wg.Go(func() {
			for {
				ips, err := cfg.LookUp(ctx, "ip", host)
				if ctx.Err() != nil {
					return
				}
				g.noteLookup(host, ips, err)

				select {
				case <-time.After(cfg.Checks.Interval):
				case <-ctx.Done():
				}
			}
		})
	}
}

// applyLookup updates the backends with the result of a DNS lookup.
func (g *Registry) noteLookup(host string, ips []netip.Addr, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()

	name := g.names[host]
	var failure *net.DNSError
	isDeleted := errors.As(err, &failure) && failure.IsNotFound
	if err == nil {
		name.ips = instances(ips)
		name.isShared = name.isShared || len(name.ips) > 1
	}

	for _, be := range g.backends {
		if err == nil || be.hostName() != host {
			continue
		}
		if be.IsUnresolved {
			be.observation.Err = err
			g.publish()
		} else if isDeleted && be.observation.Err != nil { // the address may be reassigned to an unrelated host
			name.ips = slices.DeleteFunc(name.ips, func(ip netip.Addr) bool { return ip == be.IP })
		}
	}

	g.names[host] = name
	if !slices.Equal(g.given, g.resolved()) {
		g.updateGiven()
		g.publish()
	}
}

// instanceAddrs reduces a lookup result to one address per instance, in ascending order. Since
// instances may be dual-stack, IPv6 addresses are used only if there are no IPv4 ones. A single
// dual-stack instance, such as localhost, could be listening on either, so it is represented by the
// zero Addr, which makes the dialer try both.
func instances(ips []netip.Addr) []netip.Addr {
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
func (g *Registry) updateGiven() {
	before := g.given
	g.given = g.resolved()

	want := slices.Clone(g.given)
	for _, be := range g.addresses() {
		if !slices.Contains(before, be) && g.cfg.Discover {
			want = include(want, be)
		} else if !slices.Contains(g.given, be) && !g.aliases[be.HTTP].isListed {
			delete(g.aliases, be.HTTP) // the name may now resolve to a different node
		}
	}
	g.reconcile(want)
}
