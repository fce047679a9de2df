// Package httpmsg translates request and response headers between the client and the backend.
// fasthttp parses and writes them; this package decides which headers are forwarded and rejects
// responses that two parsers could interpret differently.
package httpmsg

import (
	"bytes"
	"slices"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
)

// maxConnectionOptions limits the number of Connection options, because every header has to be
// compared against each of them.
const maxConnectionOptions = 32

// A headerSet is a set of header names, indexed by length.
type headerSet [32][]string

func newHeaderSet(names ...string) *headerSet {
	set := new(headerSet)
	for _, name := range names {
		set[len(name)] = append(set[len(name)], name)
	}
	return set
}

// contains reports whether name is in the set, ignoring case.
func (set *headerSet) contains(name []byte) bool {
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

// hopByHop lists the headers that apply only to a single connection, whether or not they appear in
// Connection (RFC 9110, sections 7.6.1 and 11.7). The proxy authentication headers are included
// because clients do not see the balancer as a proxy.
var hopByHop = []string{
	"Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization", "Proxy-Connection", "TE", "Trailer",
	"Transfer-Encoding", "Upgrade",
}

// These headers are never copied; the balancer sets its own where needed. Deduplication IDs must
// come only from the balancer, and Expect has already been handled by the server. Via is dropped
// because it stops nginx from compressing the response.
var (
	replacedInRequests = newHeaderSet(append(hopByHop, "Content-Length", "Expect", "Host", "HTTP2-Settings", "Via", IDHeader,
		protocol.HeaderCluster, protocol.HeaderSession, protocol.HeaderSequence, protocol.HeaderWithdraw, protocol.HeaderWaited,
		protocol.HeaderElapsed)...)
	// The position covers the minimum index, which would not apply to a cluster that has replaced the first.
	replacedInResumedWatches = newHeaderSet(protocol.HeaderLastEventID, protocol.HeaderMinIndex)
	replacedInResponses      = newHeaderSet(append(hopByHop, "Date", "Content-Encoding", IDHeader, protocol.HeaderBuffered)...)
)

// endToEnd lists the headers that must not appear in Connection (RFC 9110, section 7.6.1).
// Stripping one would change the meaning of the request, for example by making a conditional write
// unconditional.
var endToEnd = newHeaderSet("If-Match", "If-None-Match", "Content-Type", "Content-Range", "Authorization",
	protocol.HeaderIdempotencyKey, protocol.HeaderMinIndex)

// connectionAuthSchemes lists prefixes of the schemes that authenticate a whole connection rather
// than a single request (RFC 4559, section 6). "Nego" matches both Negotiate and Nego2.
var connectionAuthSchemes = []string{"NTLM", "Nego", "Kerberos"}

// usesConnectionAuth reports whether an Authorization or WWW-Authenticate value mentions one of
// connectionAuthSchemes.
func usesConnectionAuth(value []byte) bool {
	for element := range http1.Elements(value) {
		for _, scheme := range connectionAuthSchemes {
			if http1.HasPrefixFold(element, scheme) {
				return true
			}
		}
	}
	return false
}

// connectionOptions holds the tokens from a message's Connection headers.
type connectionOptions [][]byte

// add appends the tokens in a Connection header value.
func (o *connectionOptions) add(value []byte) {
	for option := range http1.Elements(value) {
		*o = append(*o, option)
	}
}

// contains reports whether name is one of the options, ignoring case.
func (o connectionOptions) contains(name []byte) bool {
	return slices.ContainsFunc(o, func(option []byte) bool { return bytes.EqualFold(option, name) })
}
