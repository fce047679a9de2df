package http1

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// Hosts is an allowlist for the Host header. IP addresses, localhost and its subdomains are always
// allowed. An empty list allows everything.
//
// It protects servers on a developer's machine from DNS rebinding, in which a website points its
// own DNS name at 127.0.0.1 so that its scripts can reach local ports. Such requests still carry
// the site's name in Host.
type Hosts []string

// ParseHosts splits a list of names at commas, semicolons and spaces. It rejects a name that no Host
// header could match.
func ParseHosts(list string) ([]string, error) {
	names := strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ';' || unicode.IsSpace(r) })
	if len(names) == 0 {
		return nil, fmt.Errorf("%q contains no host name", list)
	}

	for _, name := range names {
		_, err := netip.ParseAddr(name)
		_, port := splitPort([]byte(name))
		if err != nil && (port != nil || !isValidHost([]byte(name))) {
			return nil, fmt.Errorf("%q must be a host name such as db.example, without a scheme, a port or a wildcard", name)
		}
	}
	return names, nil
}

// LoopbackHosts returns the default allowlist for a listener that is bound to addr, and known by the
// host:port addresses in own. It is empty unless addr is a loopback address, because we cannot know
// which names other machines use.
func LoopbackHosts(addr net.Addr, own ...string) Hosts {
	if tcp, ok := addr.(*net.TCPAddr); !ok || !tcp.IP.IsLoopback() {
		return nil
	}

	hosts := Hosts{"localhost"}
	for _, hostPort := range own {
		if host, _, _ := net.SplitHostPort(hostPort); host != "" {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// Check returns an error if host is not allowed.
func (h Hosts) Check(host []byte) *protocol.Problem {
	if len(h) == 0 || len(host) == 0 { // only HTTP/1.0 clients can omit Host, and browsers never do
		return nil
	}

	withoutPort, _ := splitPort(host)
	withoutPort = bytes.TrimSuffix(withoutPort, []byte(".")) // the name may be fully qualified
	if h.allows(withoutPort) {
		return nil
	}

	name := strings.ToLower(fmt.Sprintf("%.253s", withoutPort)) // no real name is longer
	return protocol.NewProblem(fasthttp.StatusForbidden, "host_not_allowed",
		"requests for the host "+name+" are not accepted here; "+
			"use localhost or an IP address, or add the name to allowed-hosts (--allowed-hosts "+name+")")
}

// allows reports whether name, which has passed isValidHost, is allowed. It runs for every request, so
// it must not allocate.
func (h Hosts) allows(name []byte) bool {
	isIPv6 := bytes.HasPrefix(name, []byte("["))
	// Browsers never look up a name of only digits and dots in DNS.
	isIPv4 := !slices.ContainsFunc(name, func(c byte) bool { return c != '.' && isNonDigit(c) })
	lastLabel := name[bytes.LastIndexByte(name, '.')+1:]
	if isIPv6 || isIPv4 || bytes.EqualFold(lastLabel, []byte("localhost")) {
		return true
	}
	return slices.ContainsFunc(h, func(allowed string) bool { return EqualFold(name, strings.TrimSuffix(allowed, ".")) })
}

// splitPort splits a Host header into host and port. The port is empty if there is none.
func splitPort(value []byte) (host, port []byte) {
	colon := bytes.LastIndexByte(value, ':')
	if colon <= bytes.LastIndexByte(value, ']') {
		return value, nil
	}
	return value[:colon], value[colon+1:]
}

// isValidHost reports whether value is a DNS name or IP address with an optional port. It is
// stricter than RFC 3986, section 3.2.2, which also allows characters such as ' and %. These never
// appear in DNS names and are dangerous for applications that build links from Host.
func isValidHost(value []byte) bool {
	host, port := splitPort(value)
	if len(host) == 0 || slices.ContainsFunc(port, isNonDigit) {
		return false
	}

	if inner, isIPv6 := bytes.CutPrefix(host, []byte("[")); isIPv6 {
		inner, closed := bytes.CutSuffix(inner, []byte("]"))
		ip, err := netip.ParseAddr(string(inner))
		return closed && err == nil && ip.Is6() && ip.Zone() == ""
	}

	for _, c := range host {
		isLetter := toLower(c) >= 'a' && toLower(c) <= 'z'
		if !isLetter && isNonDigit(c) && c != '.' && c != '-' && c != '_' && c != '~' {
			return false
		}
	}
	return true
}

func isNonDigit(c byte) bool { return c < '0' || c > '9' }
