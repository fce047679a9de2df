package protocol

import "bytes"

// An Endpoint is an operation of the node API. Nodes and the balancer both use MatchEndpoint, so they
// cannot disagree about what a request does.
type Endpoint uint8

// The endpoints. HEAD matches the same ones as GET.
const (
	EndpointNone     Endpoint = iota // anything else, such as a route of an application that embeds a node
	EndpointGet                      // GET /kv/{key}
	EndpointList                     // GET /kv
	EndpointGetMany                  // POST /kv/get
	EndpointPut                      // PUT /kv/{key}
	EndpointDelete                   // DELETE /kv/{key}
	EndpointPutJSON                  // POST /kv
	EndpointTxn                      // POST /kv/txn
	EndpointBatch                    // POST /kv/batch
	EndpointInternal                 // any request under PathInternal
)

// MatchEndpoint returns the endpoint that a request is for. target must be in origin form, and its
// path is compared byte for byte, without unescaping or cleaning.
func MatchEndpoint(method, target []byte) Endpoint {
	path, _, _ := bytes.Cut(target, []byte("?"))
	isKey := bytes.HasPrefix(path, []byte(PathKey))
	isRead := string(method) == "GET" || string(method) == "HEAD"
	isPost := string(method) == "POST"

	switch {
	case isKey && isRead:
		return EndpointGet
	case isKey && string(method) == "PUT":
		return EndpointPut
	case isKey && string(method) == "DELETE":
		return EndpointDelete
	case isRead && string(path) == PathKV:
		return EndpointList
	case isPost && string(path) == PathKV:
		return EndpointPutJSON
	case isPost && string(path) == PathGetMany:
		return EndpointGetMany
	case isPost && string(path) == PathTxn:
		return EndpointTxn
	case isPost && string(path) == PathBatch:
		return EndpointBatch
	case bytes.HasPrefix(path, []byte(PathInternal)):
		return EndpointInternal
	}
	return EndpointNone
}

// IsWrite reports whether e writes keys. Nodes deduplicate such requests, so they can be replayed.
func (e Endpoint) IsWrite() bool {
	return e == EndpointPut || e == EndpointDelete || e == EndpointPutJSON || e == EndpointTxn || e == EndpointBatch
}

// HasKeyInPath reports whether the rest of the path after PathKey is the key to operate on.
func (e Endpoint) HasKeyInPath() bool {
	return e == EndpointGet || e == EndpointPut || e == EndpointDelete
}
