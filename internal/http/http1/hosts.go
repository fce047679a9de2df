package http1

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// Hosts are the names that a port accepts in the Host header. Addresses, localhost and its
// subdomains are always accepted. An empty list accepts all names.
//
// The list protects programs on a developer's machine against DNS rebinding: a web site can change
// its own DNS record to 127.0.0.1, and its scripts can then send requests to local ports, with the
// site's name in Host.
type Hosts []string

// Check returns the error for a request whose Host is not accepted.
func (h Hosts) Check(host []byte) *protocol.Problem {
	if len(h) == 0 || len(host) == 0 { // only HTTP/1.0 clients send none, and no browser is one
		return nil
	}
	withoutPort, _ := splitPort(host)
	name := strings.ToLower(strings.Trim(string(withoutPort), "[]"))
	name = strings.TrimSuffix(name, ".") // of a fully qualified name
	isLocal := name == "localhost" || strings.HasSuffix(name, ".localhost")
	isSame := func(accepted string) bool { return strings.EqualFold(strings.TrimSuffix(accepted, "."), name) }
	if isLocal || slices.ContainsFunc(h, isSame) {
		return nil
	}
	if _, err := netip.ParseAddr(name); err == nil {
		return nil
	}
	return protocol.NewProblem(fasthttp.StatusForbidden, "host_not_allowed",
		"requests for the host "+name+" are not accepted here; "+
			"use localhost or an IP address, or add the name to allowed-hosts (--allowed-hosts "+name+")")
}

// splitPort splits the value of a Host header. The port is empty if there is none.
func splitPort(value []byte) (host, port []byte) {
	colon := bytes.LastIndexByte(value, ':')
	if colon <= bytes.LastIndexByte(value, ']') {
		return value, nil
	}
	return value[:colon], value[colon+1:]
}

// isHost reports whether value is a DNS name or an address, optionally with a port. RFC 3986,
// section 3.2.2, also allows characters such as ' and %. No DNS name has them, and they are
// dangerous in applications that build links from Host.
func isHost(value []byte) bool {
	host, port := splitPort(value)
	if len(host) == 0 || slices.ContainsFunc(port, isNonDigit) {
		return false
	}
	if inner, isIPv6 := bytes.CutPrefix(host, []byte("[")); isIPv6 {
		inner, isClosed := bytes.CutSuffix(inner, []byte("]"))
		ip, err := netip.ParseAddr(string(inner))
		return isClosed && err == nil && ip.Is6() && ip.Zone() == ""
	}
	for _, c := range host {
		isLetter := lower(c) >= 'a' && lower(c) <= 'z'
		if !isLetter && isNonDigit(c) && c != '.' && c != '-' && c != '_' && c != '~' {
			return false
		}
	}
	return true
}

func isNonDigit(c byte) bool { return c < '0' || c > '9' }
