// Package httpapi serves a node over HTTP: an API for keys and values, and a health port for balancers and operators. Open serves
// both on ports of their own.
//
// A program with an HTTP API of its own can use package lb too. Each node then needs the health port (Health) at the address that
// its node.Member names. If a write was rejected, the program answers with status 503 and protocol.HeaderOutcome: with OutcomeNotApplied,
// the balancer sends the write to the next leader. If a response was lost with its leader, the balancer retries writes to the paths
// of this package only. For other paths, the client gets an error that says that the outcome is unknown, and can retry if the
// program supports an idempotency key (node.Identity).
//
// This package only translates between HTTP and package node, of which it uses the public functions.
package httpapi
