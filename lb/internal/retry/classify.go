package retry

import (
	"bytes"
	"slices"
	"strings"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// ReadPaths lists requests to treat as reads in addition to GET, HEAD and OPTIONS. Each entry has
// the form "METHOD /path".
type ReadPaths []string

// Classify determines whether a request is a read or a write. target must be in origin form, and
// endpoint is EndpointNone unless the backends are dengine nodes.
func (r ReadPaths) Classify(method, target []byte, endpoint protocol.Endpoint) Class {
	switch string(method) {
	case fasthttp.MethodGet, fasthttp.MethodHead, fasthttp.MethodOptions:
		return Read
	}

	path, _, _ := bytes.Cut(target, []byte("?"))
	isRead := func(read string) bool {
		readMethod, readPath, _ := strings.Cut(read, " ")
		return readMethod == string(method) && readPath == string(path)
	}
	if endpoint == protocol.EndpointGetMany || slices.ContainsFunc(r, isRead) {
		return Read
	}
	return Write
}
