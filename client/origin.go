package client

import (
	"net/http"
	"sync/atomic"
)

// anyOrigin asks a node for its origin without requiring a particular one.
const anyOrigin = "*"

// originGuard keeps a client from failing over into another cluster. It remembers which origin last
// answered and at which address. Requests to any other address name that origin, and a node with a
// different one rejects them. See docs/internals/clients.md.
type originGuard struct {
	last atomic.Pointer[answerer] // nil until a node has answered
}

// An answerer is an address and the origin of the cluster there, which is empty if it is unknown.
type answerer struct{ server, origin string }

// requiredAt returns the value of If-Dengine-Origin for a request to server. a may be nil.
func (a *answerer) requiredAt(server string) string {
	if a == nil || a.origin == "" || a.server == server {
		return anyOrigin
	}
	return a.origin
}

// record notes the response to a request that was sent while known was the last answerer. It ignores
// a late response, which may come from a cluster that has since been replaced.
func (g *originGuard) record(known *answerer, server string, resp response) {
	now := answerer{server, resp.header.Get("Dengine-Origin")}
	switch {
	case known != nil && *known == now:
	case showsData(resp), known == nil && now.origin != "":
		g.last.CompareAndSwap(known, new(now))
	}
}

// showsData reports whether a response depends on the cluster's keys. Other responses, such as a
// stray node's 401 or 503, must not make the client forget its own cluster.
func showsData(resp response) bool {
	switch resp.status {
	case http.StatusOK, http.StatusNotModified, http.StatusNotFound, http.StatusPreconditionFailed:
		return resp.header.Get("Dengine-Index") != ""
	}
	return false
}

// isWrongOrigin reports whether a node rejected the request because of If-Dengine-Origin.
func isWrongOrigin(resp response) bool {
	return resp.status == http.StatusBadRequest && parseError(resp).Is(errWrongOrigin)
}
