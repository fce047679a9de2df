package routes

import (
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// digestSite returns a hash of the host names by which a handler could tell sites apart, or "" if req has
// none. It omits ports, IP addresses and the members' names, since they change when a client retries at
// another node.
func (a *app) digestSite(req *http.Request) string {
	var names []string
	for _, host := range requestedHosts(req) {
		if name := hostName(host); !slices.Contains(names, name) && a.isSiteName(name) {
			names = append(names, name)
		}
	}

	if len(names) == 0 {
		return ""
	}
	return shortHash([]byte(strings.Join(names, "\n")))
}

// requestedHosts returns req.Host, followed by the hosts that proxies say they were asked for. We don't
// know which of them the handler believes, so none can take the place of another.
func requestedHosts(req *http.Request) []string {
	hosts := []string{req.Host}
	for _, list := range req.Header.Values("X-Forwarded-Host") {
		hosts = append(hosts, strings.Split(list, ",")...)
	}

	for _, list := range req.Header.Values("Forwarded") {
		for pair := range strings.FieldsFuncSeq(list, func(c rune) bool { return c == ',' || c == ';' }) {
			if name, value, _ := strings.Cut(pair, "="); strings.EqualFold(strings.TrimSpace(name), "host") {
				hosts = append(hosts, value)
			}
		}
	}
	return hosts
}

// hostName returns host in lower case, without its port, a final dot or surrounding quotes.
func hostName(host string) string {
	u := url.URL{Host: strings.Trim(host, " \t\"")}
	return strings.ToLower(strings.TrimSuffix(u.Hostname(), "."))
}

// isSiteName reports whether a result of hostName refers to a site, as opposed to a machine. The answer must
// be the same on every node, so this host's own name doesn't count.
func (a *app) isSiteName(name string) bool {
	if _, err := netip.ParseAddr(name); err == nil || name == "" || name == "localhost" {
		return false
	}

	hasName := func(hosts ...string) bool {
		return slices.ContainsFunc(hosts, func(host string) bool { return hostName(host) == name })
	}
	for _, m := range a.node.Group.Report().Members {
		if hasName(m.ID, m.HTTP, m.Health, m.Raft) {
			return false
		}
	}
	for _, m := range a.node.Config().InitialCluster { // a node that is still joining has no members yet
		if hasName(m.Name, m.HTTP, m.Health, m.Raft) {
			return false
		}
	}
	return true
}
