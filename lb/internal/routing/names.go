package routing

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"
)

// lb/DESIGN.md explains the rules of this file under "Names".

// resolution is what is known of a host name of the settings.
type resolution struct {
	ips      []netip.Addr // the zero Addr stands for the name itself
	isShared bool         // the name has had several addresses
}

// hostName returns the name that must be looked up for a backend of the settings. It returns "" for
// an IP address.
func (a Address) hostName() string {
	host := hostOf(a.HTTP)
	if _, err := netip.ParseAddr(host); err == nil {
		return ""
	}
	return host
}

// resolved returns the backends of the settings, with one for each address of a name. The lock is
// held.
func (g *Registry) resolved() (all []Address) {
	for _, a := range g.cfg.Backends {
		name := g.names[a.hostName()]
		// Several instances are checked at their own addresses, whatever host the health port has.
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
			a.ID = "" // it cannot name several backends
		}
		for _, ip := range name.ips {
			a.IP = ip
			all = append(all, a)
		}
	}
	return all[:min(len(all), MaxBackends)]
}

// followNames starts a goroutine for each host name of the settings, which looks the name up as often
// as backends are checked. It ends the goroutines of earlier settings. The lock is held.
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

// noteLookup updates the backends with the result of a lookup.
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
		} else if isDeleted && be.observation.Err != nil { // a stranger may get the address next
			name.ips = slices.DeleteFunc(name.ips, func(ip netip.Addr) bool { return ip == be.IP })
		}
	}
	g.names[host] = name
	if !slices.Equal(g.given, g.resolved()) {
		g.updateGiven()
		g.publish()
	}
}

// instances returns one address for each instance behind a name, in ascending order. An instance may
// have an address of each family, so IPv6 counts only without IPv4. A single instance with both, such
// as localhost, may listen on either: it gets the zero Addr, and the dialer tries both.
func instances(ips []netip.Addr) []netip.Addr {
	for i, ip := range ips {
		ips[i] = ip.Unmap()
	}
	slices.SortFunc(ips, netip.Addr.Compare) // IPv4 is first
	ips = slices.Compact(ips)
	switch v4Count := slices.IndexFunc(ips, netip.Addr.Is6); {
	case v4Count == 1:
		return []netip.Addr{{}}
	case v4Count > 1:
		return ips[:v4Count]
	}
	return ips
}

// updateGiven replaces the backends of the settings, and keeps the discovered ones. The lock is held.
func (g *Registry) updateGiven() {
	before := g.given
	g.given = g.resolved()
	want := slices.Clone(g.given)
	for _, be := range g.addresses() {
		if !slices.Contains(before, be) && g.cfg.Discover {
			want = include(want, be)
		} else if !slices.Contains(g.given, be) && !g.aliases[be.HTTP].isListed {
			delete(g.aliases, be.HTTP) // the name may lead to another node now
		}
	}
	g.reconcile(want)
}
