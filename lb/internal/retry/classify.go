package retry

import (
	"bytes"
	"slices"
	"strings"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// API identifies the part of the node HTTP API that a request is for. An application that embeds a
// node may serve its own routes on the same port, but the balancer knows nothing about those; see
// Situation.MayCrashNodes.
type API uint8

const (
	APINone     API = iota // not part of the node API
	APIGet                 // single-key read
	APIScan                // range read, using GET
	APIGetMany             // multi-key read, using POST
	APIWrite               // write that is deduplicated by sequence number
	APIBatch               // several writes, each deduplicated by its own idempotency key
	APIInternal            // internal traffic between nodes and balancers
)

// IsWrite reports whether a is a write that nodes deduplicate, so that it can be replayed.
func (a API) IsWrite() bool { return a == APIWrite || a == APIBatch }

// MatchAPI returns the part of the API that a request is for. target must be in origin form. Its
// path is compared byte for byte, just as the nodes do.
func MatchAPI(method, target []byte) API {
	if bytes.HasPrefix(target, []byte(protocol.PathInternal)) {
		return APIInternal
	}

	path, _, _ := bytes.Cut(target, []byte("?"))
	isKV := string(path) == protocol.PathKV
	isKey := bytes.HasPrefix(path, []byte(protocol.PathKey))
	isRead := string(method) == "GET" || string(method) == "HEAD"
	isPost := string(method) == "POST"
	changesKey := string(method) == "PUT" || string(method) == "DELETE"

	switch {
	case isKV && isRead:
		return APIScan
	case isKey && isRead:
		return APIGet
	case isKV && isPost, isKey && changesKey, isPost && string(path) == protocol.PathTxn:
		return APIWrite
	case isPost && string(path) == protocol.PathBatch:
		return APIBatch
	case isPost && string(path) == protocol.PathGetMany:
		return APIGetMany
	}
	return APINone
}

// ReadPaths lists requests to treat as reads in addition to GET, HEAD and OPTIONS. Each entry has
// the form "METHOD /path".
type ReadPaths []string

// Classify determines whether a request is a read or a write. target must be in origin form, and
// api is the result of MatchAPI.
func (r ReadPaths) Classify(method, target []byte, api API) Class {
	switch string(method) {
	case fasthttp.MethodGet, fasthttp.MethodHead, fasthttp.MethodOptions:
		return Read
	}

	path, _, _ := bytes.Cut(target, []byte("?"))
	isRead := func(read string) bool {
		readMethod, readPath, _ := strings.Cut(read, " ")
		return readMethod == string(method) && readPath == string(path)
	}
	if api == APIGetMany || slices.ContainsFunc(r, isRead) {
		return Read
	}
	return Write
}
