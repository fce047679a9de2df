// Package message translates request and response headers between the client and the backend.
// fasthttp parses and writes them; this package decides which headers are forwarded and rejects
// responses that two parsers could interpret differently.
package message

import (
	"bytes"
	"slices"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
)

// maxOptions limits the options in Connection headers, because each is compared with each header.
const maxOptions = 32

// names is a set of header names, by their length.
type names [32][]string

func namesOf(all ...string) *names {
	set := new(names)
	for _, name := range all {
		set[len(name)] = append(set[len(name)], name)
	}
	return set
}

// has reports whether the set has a name, in upper or lower case.
func (set *names) has(name []byte) bool {
	if len(name) >= len(set) {
		return false
	}
	for _, member := range set[len(name)] {
		if http1.EqualFold(name, member) {
			return true
		}
	}
	return false
}

// hopByHop lists the headers that apply to one connection only, even if Connection does not name
// them (RFC 9110, sections 7.6.1 and 11.7). That includes the headers for authentication to a
// proxy: clients do not know the balancer as a proxy.
var hopByHop = []string{
	"Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization", "Proxy-Connection", "TE", "Trailer",
	"Transfer-Encoding", "Upgrade",
}

// The headers that are not copied: the balancer sets them itself, if they are necessary. Only the
// balancer may send the deduplication ids of writes. The server has handled Expect already. nginx does
// not compress the response to a request with a Via header.
var (
	replacedInRequests = namesOf(append(hopByHop, "Content-Length", "Expect", "Host", "HTTP2-Settings", "Via", IDHeader,
		protocol.HeaderCluster, protocol.HeaderSession, protocol.HeaderSequence, protocol.HeaderWaited)...)
	replacedInResponses = namesOf(append(hopByHop, "Date", "Content-Encoding", IDHeader)...)
)

// endToEnd lists headers without which a request would mean something else, for example a write
// without its condition. A Connection header must not name them (RFC 9110, section 7.6.1).
var endToEnd = namesOf("If-Match", "If-None-Match", "Content-Type", "Content-Range", "Authorization",
	protocol.HeaderIdempotencyKey, protocol.HeaderMinIndex)

// connectionSchemes are the beginnings of the authentication schemes that log in a connection, and
// not a request (RFC 4559, section 6). "Nego" stands for Negotiate and Nego2.
var connectionSchemes = []string{"NTLM", "Nego", "Kerberos"}

// namesConnectionScheme reports whether a value of Authorization or WWW-Authenticate names one of
// connectionSchemes.
func namesConnectionScheme(value []byte) bool {
	for element := range http1.Elements(value) {
		for _, scheme := range connectionSchemes {
			if http1.HasPrefixFold(element, scheme) {
				return true
			}
		}
	}
	return false
}

// options are the elements of a message's Connection headers.
type options [][]byte

// add adds the options of a Connection header.
func (o *options) add(value []byte) {
	for option := range http1.Elements(value) {
		*o = append(*o, option)
	}
}

// has reports whether a header is one of the options.
func (o options) has(name []byte) bool {
	return slices.ContainsFunc(o, func(option []byte) bool { return bytes.EqualFold(option, name) })
}
