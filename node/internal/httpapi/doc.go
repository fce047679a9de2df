// Package httpapi implements a node's HTTP key-value API and the endpoints used by balancers. All
// other requests are passed to an App. The listeners are opened by package server.
//
// It is a thin translation layer between HTTP and package engine. docs/internals/state.md explains
// sessions, batches and the queues for locks.
//
//   - Every request takes the same path. request.parse reads all requests and API.respond writes
//     all responses, whether they use a plain connection or a mux (a balancer's multiplexed
//     connection).
//   - Requests that arrive together are processed together. Linearizable reads in the same batch or
//     pipeline share one confirmation from the leader, and writes in the same batch share one
//     engine.Batch.
//   - Unknown input is rejected, so a client that asks for an unsupported feature is never misled
//     into thinking that it worked.
//   - Requests to application routes are validated here and then passed to the App interface, which
//     package routes implements. Their responses also go through API.respond.
//   - A request is authorized before its body is read, and again afterwards if the token's line has
//     changed or expired, because a client can take as long as it likes to send the body. Requests
//     that stay open after that register with Tokens.Guard, which wakes a long poll and resets the
//     connection of a watch or an ordinary route.
//   - A long poll waits in its handler until its range changes, which costs the least CPU time.
//     Once many are waiting, further ones are suspended to save memory, and executed again later.
//     Either way, the token is rechecked. It confirms its state with the leader when it starts,
//     when it finishes and when the node's role changes. If many polls are open, those that arrive
//     within 5 ms share one confirmation.
//   - A watch (watch.go) streams the pages that a series of long polls would return. Watches share
//     their confirmations and, if they have the same query, their encoded events (watchfeed.go).
//   - Keys are bytes. The path after /kv/ is percent-decoded but not normalised, so .. and // are
//     taken literally.
//   - Every error response to a write states its outcome (Dengine-Outcome), so a balancer knows
//     whether it is safe to retry.
//   - Memory for a large response is reserved before the response is built (Exchange.Reserve).
//     Otherwise a short request for many keys could allocate a gigabyte.
package httpapi
