package terms

import (
	"slices"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"go.uber.org/zap"
)

// A memberAlias maps a configured backend to the cluster member behind it.
type memberAlias struct {
	member string // the member's name
	// listed is true if the member list contains one of the backend's addresses, and false if we
	// only know the mapping because the node reported its own name.
	listed bool
}

// desiredBackends computes the new list of backends from the served cluster's reports:
//
//   - If a leader has reported, its member list is authoritative. The highest term wins, so that a
//     stale report cannot bring back a removed member.
//   - Otherwise, backends are only ever added. We accept members from any node that is following a
//     leader or, until the first leader has reported, from any node at all.
//   - A configured backend is removed along with its member. If it has never been a member, it is
//     kept, and its status explains why it does not receive requests.
//   - Members that are missing an HTTP or health address are ignored.
//
// It updates aliases to remember which of the configured backends have been members.
func desiredBackends(configured, current []arbiter.Address, reports []nodeReport, aliases map[string]memberAlias) (desired []arbiter.Address) {
	var newest *healthcheck.Report
	for i, nr := range reports {
		isLeader := nr.report.Primary && len(nr.report.Members) > 0
		if isLeader && (newest == nil || nr.report.Term > newest.Term) {
			newest = &reports[i].report
		}
	}

	if newest == nil {
		desired = slices.Clone(current)
		for _, nr := range reports {
			if nr.report.Following || len(aliases) == 0 {
				for _, m := range nr.report.Members {
					desired = appendBackend(desired, memberAddress(m, configured, reports, aliases))
				}
			}
		}
		return desired
	}

	var members []arbiter.Address
	for _, m := range newest.Members {
		be := memberAddress(m, configured, reports, aliases)
		members = appendBackend(members, be)
		if slices.Contains(configured, be) {
			aliases[be.HTTP] = memberAlias{m.ID, be.SameAs(arbiter.Address{HTTP: m.HTTP, Health: m.Health})}
		}
	}

	for _, be := range configured {
		if slices.Contains(members, be) || be.Shared || aliases[be.HTTP].member == "" {
			desired = append(desired, be)
		}
	}
	for _, m := range members {
		desired = appendBackend(desired, m)
	}
	return desired
}

// isDiscoveryAddr reports whether a configured address could reach any node. That is the case for a
// shared name, and for a lone API port, since it may be a virtual address. Such a backend
// represents a member only if the member list contains its address.
func isDiscoveryAddr(a arbiter.Address) bool { return a.Shared || a.Health == a.HTTP }

// discoveryOnly reports whether n is a discovery address for a node that we also know by its own
// address. We still read its reports, but leave it out of the View.
func (a *Arbiter) discoveryOnly(n arbiter.Node) bool {
	be := n.Backend
	return isDiscoveryAddr(be.Address()) && slices.ContainsFunc(a.Backends, func(member arbiter.Backend) bool {
		name := member.Address().ConfiguredName
		return member != be && name != "" && (be.Address().Shared || name == be.ReportedID())
	})
}

// discover returns want, adjusted to match the served cluster's membership if discovery is enabled.
func (a *Arbiter) discover(want []arbiter.Address, out arbiter.Notices) arbiter.Selection {
	if !a.Discovers {
		return arbiter.Selection{Want: want, Notices: out}
	}

	reports := a.servedReports()
	for _, nr := range reports {
		a.warnNoAddress(&out, nr.report.Members)
	}
	return arbiter.Selection{Want: desiredBackends(a.Configured, want, reports, a.aliases), Notices: out}
}

// warnNoAddress logs a one-time warning for each member that cannot receive requests because it has
// no address.
func (a *Arbiter) warnNoAddress(out *arbiter.Notices, members []healthcheck.Member) {
	for _, m := range members {
		hasAddresses := m.HTTP != "" && m.Health != ""
		known := hasAddresses || slices.ContainsFunc(a.Backends, func(be arbiter.Backend) bool {
			return be.Address().ConfiguredName == m.ID || be.Observation().Report.ID == m.ID
		})
		if !known && !a.warnedNoAddress[m.ID] {
			out.Add(zap.WarnLevel,
				"cannot send requests to a cluster member that does not report an HTTP or health address; specify it with --backend",
				zap.String("member", m.ID), zap.String("http", m.HTTP), zap.String("health", m.Health))
		}
		a.warnedNoAddress[m.ID] = !known
	}
}

// appendBackend appends addr to list, unless it is incomplete, it is a duplicate or the list is
// full.
func appendBackend(list []arbiter.Address, addr arbiter.Address) []arbiter.Address {
	if len(list) >= arbiter.MaxBackends || addr.HTTP == "" || addr.Health == "" || slices.ContainsFunc(list, addr.SameAs) {
		return list
	}
	return append(list, addr)
}

// memberAddress returns the backend address to use for m. It prefers a configured backend that
// either shares an address with m or has identified itself as m, and falls back to the addresses
// that m advertises.
func memberAddress(m healthcheck.Member, configured []arbiter.Address, reports []nodeReport, aliases map[string]memberAlias) arbiter.Address {
	advertised := arbiter.Address{ConfiguredName: m.ID, HTTP: m.HTTP, Health: m.Health}
	if i := slices.IndexFunc(configured, advertised.SameAs); i >= 0 {
		return configured[i]
	}

	for _, addr := range configured {
		alias := aliases[addr.HTTP]
		isHealthPort := arbiter.HostPort(addr.HTTP) == m.Health // the two ports were swapped in the settings
		// If a member used to be listed at this address but no longer is, it has moved.
		if isDiscoveryAddr(addr) || alias.listed || isHealthPort {
			continue
		}

		reportsMember := func(nr nodeReport) bool {
			return nr.address == addr && nr.report.ID == m.ID && nr.report.Member == m.Member
		}
		if alias.member == m.ID || slices.ContainsFunc(reports, reportsMember) {
			return addr
		}
	}
	return advertised
}
