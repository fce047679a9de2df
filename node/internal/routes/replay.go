package routes

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
)

// These start the first two header lines of a response that is stored under an idempotency key. No
// version sends a stored Dengine- header to the client. See the package comment.
const (
	headersField = protocol.HeaderPrefix + "Digest: "
	siteField    = protocol.HeaderPrefix + "Site: "
)

// statusLen is the length of the status code that starts an httpapi.StoredResponse.
const statusLen = 3

var errHeadersDiffer = consensus.Unknown(fmt.Errorf("%w: the first request had different headers or another host name", engine.ErrKeyReused))

// A requestDigest holds hashes of the parts of a request that could identify a user. It is zero if they
// need not be compared.
type requestDigest struct{ headers, site string }

func digestHeaders(header http.Header) string {
	var names []string
	for name := range header {
		if !mayChangeInRetry(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)

	var lines []byte
	for _, name := range names {
		for _, value := range header[name] {
			lines = append(lines, name+":"+value+"\n"...)
		}
	}
	return shortHash(lines)
}

func shortHash(data []byte) string {
	sum := sha256.Sum256(data)
	return base64.RawStdEncoding.EncodeToString(sum[:16])
}

// addTo returns the form in which to store an encoded response.
func (d requestDigest) addTo(response []byte) []byte {
	if d.headers == "" {
		return response
	}
	lines := headersField + d.headers + "\r\n" + siteField + d.site + "\r\n"
	return slices.Concat(response[:statusLen], []byte(lines), response[statusLen:])
}

// removeFrom undoes addTo. It reports false if the response was stored for a request with other
// headers, or for another site.
func (d requestDigest) removeFrom(stored string) (response string, ok bool) {
	if len(stored) < statusLen {
		return stored, true
	}

	rest, sameHeaders := cutField(stored[statusLen:], headersField, d.headers)
	rest, sameSite := cutField(rest, siteField, d.site)
	if d.headers != "" && (!sameHeaders || !sameSite) {
		return "", false
	}
	return stored[:statusLen] + rest, true
}

// cutField removes the first of lines if it starts with field. matches is false if that line has a value
// other than want.
func cutField(lines, field, want string) (rest string, matches bool) {
	rest, found := strings.CutPrefix(lines, field)
	if !found {
		return lines, true
	}
	value, rest, _ := strings.Cut(rest, "\r\n")
	return rest, value == want
}

// mayChangeInRetry reports whether a client or proxy may give a header a different value in each
// attempt. name must be in canonical form.
//
// A header that is missing here only causes a retry to be rejected, but one that is listed by mistake
// can leak a response. Don't add prefixes such as X-Forwarded- or X-Envoy-, which include identities.
func mayChangeInRetry(name string) bool {
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
	endsWithWords := func(words string) bool {
		rest, ok := strings.CutSuffix(name, words)
		return ok && (rest == "" || strings.HasSuffix(rest, "-"))
	}
	return slices.Contains(changingNames, name) ||
		slices.ContainsFunc(changingPrefixes, hasPrefix) ||
		slices.ContainsFunc(changingEndings, endsWithWords)
}

var changingNames = []string{
	// The state machine compares these, unless the credential is a dengine token.
	"Authorization", protocol.HeaderIdempotencyKey,

	// The connection and the encoding. A multipart body has a new boundary in each attempt.
	"Accept-Encoding", "Cache-Control", "Connection", "Content-Digest", "Content-Length", "Content-Md5", "Content-Type",
	"Date", "Early-Data", "Expect", "Http2-Settings", "Keep-Alive", "Pragma", "Priority", "Proxy-Connection", "Te",
	"Trailer", "Upgrade",

	// The path that the request took. digestSite covers the host names among them.
	"Cdn-Loop", "Cf-Connecting-Ip", "Fastly-Client-Ip", "Forwarded", "True-Client-Ip", "Via", "X-Client-Ip",
	"X-Envoy-External-Address", "X-Envoy-Internal", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Port", "X-Forwarded-Proto",
	"X-Forwarded-Scheme", "X-Forwarded-Server", "X-Forwarded-Ssl", "X-Original-Forwarded-For", "X-Real-Ip", "X-Scheme",

	// Tracing and retries.
	"Amz-Sdk-Invocation-Id", "Amz-Sdk-Request", "B3", "Baggage", "Cf-Ray", "Grpc-Trace-Bin", "Newrelic", "Sw8",
	"X-Amz-Cf-Id", "X-Azure-Ref", "X-Ot-Span-Context", "X-Queue-Start", "X-Request-Start", "X-Unique-Id", "X-Varnish",
}

var changingPrefixes = []string{protocol.HeaderPrefix, "Ot-Tracer-", "X-B3-", "X-Datadog-", "X-Dynatrace", "X-Instana-"}

// changingEndings matches tracing and retry headers whatever their vendor, as in X-Amzn-Trace-Id.
var changingEndings = []string{
	"Correlation-Id", "Request-Id", "Span-Id", "Trace", "Trace-Context", "Trace-Id", "Traceparent", "Tracestate",
	"Correlationid", "Requestid", "Spanid", "Traceid",
	"Attempt", "Attempt-Count", "Attempt-Number", "Attempts", "Deadline", "Retries", "Retry", "Retry-Count", "Retry-Num",
	"Retry-Number", "Retry-Reason", "Timeout", "Timeout-Ms",
}
