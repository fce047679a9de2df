// Package routes serves the HTTP routes of an application that embeds a node. A route is either
// ordinary or transactional, meaning that its handler runs in a transaction.
//
// Package httpapi checks a request's cluster ID, headers and token, then passes it to app.Serve.
// Transactional routes are handled by serveTx, and all others by servePlain.
//
// Application handlers run in their own goroutine, so a request can complete even if its handler
// never returns. A txRoute's response is part of its transaction, so a retry gets the same bytes.
// An ordinary route rejects a request with a sequence number before running the handler, so a route
// can switch kinds between versions without any request being executed twice.
//
// An ordinary route behaves as it would under net/http, which
// TestNodeRunsHandlersLikeStandardHTTPServer verifies. Its streamer passes the start of the
// response to the connection's goroutine through a channel, and the rest through a pipe. The
// handler may outlive its request, so it accesses the Exchange only through requestBody, which is
// detached when the response completes.
//
// Middleware also runs in its own goroutine, and its innermost handler runs the transaction. The
// connection's goroutine responds only once the transaction has finished or can no longer start
// (chain.claimed), so it always knows the outcome. A request's fingerprint is computed from what
// the client sent, because middleware may modify each retry differently. Routes without middleware
// skip all of this.
//
// Unless middleware names the user, a response is replayed only if the request's headers and site
// match (replay.go). Their digests are stored in the response, as Dengine- headers, and checked by
// the node that replays it. They are not part of the key's scope, because a retry with a changed
// header would then be executed twice. Nor are they part of the fingerprint, because nodes that
// compare different things would then reject each other's retries during an upgrade. For the same
// reason, a digest that a response lacks is not compared. The Authorization header is checked by the
// state machine; see "Whose key it is" in docs/internals/state.md.
//
// A graceful shutdown waits for the routes before it drains the node (Table.Drain), because
// handlers need Update and View, and a write to an ordinary route cannot be retried elsewhere. The
// node first hands over leadership and leaves the balancers' rotation (Group.Withdraw), so the wait
// delays nobody else. Handlers that have flushed are waited for too, since a download or a progress
// report looks just like an endless stream.
package routes
