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

// maxEntries limits what a text can expand to.
const maxEntries = 256

var (
	pattern  = regexp.MustCompile(`^([^{},]*)\{(\d{1,6})\.\.(\d{1,6})\}([^{},]*)$`)
	hostName = regexp.MustCompile(`^\w[\w-]{0,62}(\.[\w-]{1,63})*\.?$`)
	numeric  = regexp.MustCompile(`^[\d.]+$`)
)

// isHostName reports whether s is a valid host name. A mistyped IP address is none.
func isHostName(s string) bool { return hostName.MatchString(s) && !numeric.MatchString(s) }

// Expand splits text at its commas, and replaces an entry with a range, such as n{1..3}, by one
// entry for each number. The numbers of {01..10} keep their width. Expand does not check the rest
// of an entry, which may therefore have a scheme or a port.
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

// expandRange returns the entries of a pattern, followed by those of the next extra numbers, or nil
// if entry is not a pattern. It stops just after maxEntries.
func expandRange(entry string, extra int) (entries []string) {
	parts := pattern.FindStringSubmatch(entry)
	if parts == nil {
		return nil
	}
	first, _ := strconv.Atoi(parts[2]) // the expression admits only short numbers
	last, _ := strconv.Atoi(parts[3])
	for n := first; n <= min(last+extra, first+maxEntries); n++ {
		entries = append(entries, fmt.Sprintf("%s%0*d%s", parts[1], len(parts[2]), n, parts[4]))
	}
	return entries
}

// Parse returns the hosts that text lists: host names in lower case, and IP addresses in their
// canonical form, without brackets. An entry with a port is an error.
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

// Continued returns the hosts of a text that Parse accepts, followed by those of the next numbers,
// if the text is a single pattern of host names. For any other text it returns nil: the addresses
// next to those of a cluster often belong to other machines.
func Continued(text string) []string {
	hosts := expandRange(strings.ToLower(strings.TrimSpace(text)), maxEntries)
	if hosts == nil || !isHostName(hosts[0]) {
		return nil
	}
	return hosts
}

// Name returns the name of the node on a host that Parse returned: the first label of a host name,
// or "ip-10-0-0-1" for the address 10.0.0.1.
func Name(host string) string {
	if _, err := netip.ParseAddr(host); err == nil {
		return "ip-" + strings.NewReplacer(".", "-", ":", "-").Replace(host)
	}
	label, _, _ := strings.Cut(host, ".")
	return label
}
