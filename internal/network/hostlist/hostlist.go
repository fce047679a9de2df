// Package hostlist parses the list of cluster hosts given to a node or a balancer:
// "host1,host2,host3", IP addresses, or a pattern such as "dengine-{0..2}.dengine-nodes". It does
// not resolve names.
package hostlist

import (
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
)

// maxEntries is the maximum length of an expanded list.
const maxEntries = 256

var (
	rangePattern = regexp.MustCompile(`^([^{},]*)\{(\d{1,6})\.\.(\d{1,6})\}([^{},]*)$`)
	hostName     = regexp.MustCompile(`^\w[\w-]{0,62}(\.[\w-]{1,63})*\.?$`)
	numeric      = regexp.MustCompile(`^[\d.]+$`)
)

// isHostName reports whether s is a valid host name. It rejects all-numeric names, which are
// mistyped IP addresses.
func isHostName(s string) bool { return hostName.MatchString(s) && !numeric.MatchString(s) }

// Expand splits a comma-separated list and expands numeric ranges such as n{1..3}. Zero padding, as
// in {01..10}, is preserved. Entries are not otherwise validated, so they may include a scheme or
// port.
func Expand(text string) ([]string, error) {
	var entries []string
	for entry := range strings.SplitSeq(text, ",") {
		entry = strings.TrimSpace(entry)
		if entry == "" {
			return nil, fmt.Errorf("%q has an empty entry: want host1,host2,host3", text)
		}

		if strings.ContainsAny(entry, "{}") {
			numbered := expandRange(entry, 0)
			if numbered == nil {
				return nil, fmt.Errorf("%q: want one ascending range, as in node{1..3}.example.com", entry)
			}
			entries = append(entries, numbered...)
		} else {
			entries = append(entries, entry)
		}

		if len(entries) > maxEntries {
			return nil, fmt.Errorf("%q has too many entries, limit is %d", text, maxEntries)
		}
	}
	return entries, nil
}

// expandRange expands the range in entry, continuing for extra numbers past its end. It returns nil
// if entry is not a range pattern. The result is truncated to maxEntries+1 entries.
func expandRange(entry string, extra int) (entries []string) {
	parts := rangePattern.FindStringSubmatch(entry)
	if parts == nil {
		return nil
	}

	first, _ := strconv.Atoi(parts[2]) // cannot fail, since the pattern allows at most six digits
	last, _ := strconv.Atoi(parts[3])
	for n := first; n <= min(last+extra, first+maxEntries); n++ {
		entries = append(entries, fmt.Sprintf("%s%0*d%s", parts[1], len(parts[2]), n, parts[4]))
	}
	return entries
}

// Parse expands and validates a list of hosts. Host names are lowercased, and IP addresses are
// returned in canonical form without brackets. Ports are not allowed.
func Parse(text string) ([]string, error) {
	hosts, err := Expand(strings.ToLower(text))
	if err != nil {
		return nil, err
	}

	for i, host := range hosts {
		ip, err := netip.ParseAddr(strings.Trim(host, "[]"))
		if err == nil && ip.Zone() == "" {
			hosts[i] = ip.Unmap().String()
		} else if !isHostName(host) {
			return nil, fmt.Errorf("%q: want a host name or an IP address, without a port", host)
		}
	}
	return hosts, nil
}

// Extend is like Parse but continues the range past its end. text must be valid for Parse. Extend
// returns nil unless text is a single range of host names, since the IP addresses next to a
// cluster's often belong to unrelated machines.
func Extend(text string) []string {
	hosts := expandRange(strings.ToLower(strings.TrimSpace(text)), maxEntries)
	if hosts == nil || !isHostName(hosts[0]) {
		return nil
	}
	return hosts
}

// Name derives a node name from a host returned by Parse. It uses the first label of a host name,
// and turns an IP address such as 10.0.0.1 into "ip-10-0-0-1".
func Name(host string) string {
	if _, err := netip.ParseAddr(host); err == nil {
		return "ip-" + strings.NewReplacer(".", "-", ":", "-").Replace(host)
	}
	label, _, _ := strings.Cut(host, ".")
	return label
}
