// Package httpserver configures fasthttp.Server for every HTTP port on the nodes and the balancer.
// It adds what fasthttp lacks: reloadable limits, strict validation, draining without losing
// requests, PROXY headers, and TLS and plaintext on the same port.
//
// Interpreting requests is left to the Handler.
//
// docs/internals/libraries.md lists the behaviour that this package works around.
//
// # The steps of a request
//
//  1. Conn.handshake reads the PROXY header, if the peer is a trusted proxy, and performs the TLS
//     handshake.
//  2. Conn.Read passes fasthttp the headers of one request and holds back the bytes that follow.
//     After fasthttp has parsed them, http1.Head.Check rejects anything that another parser might
//     interpret differently. Requests that arrive in mux frames (Frames) get the same check.
//  3. Handler.Serve runs in the connection's goroutine and buffers or streams the body, which
//     bodyReader reads from the Conn.
//  4. fasthttp sends the response. Large bodies (Exchange.Send) and tunnels (Exchange.Tunnel) are
//     handled after the handler returns.
//
// # Decisions
//
// fasthttp never reads a body. Its decoder rejects some valid chunks, accepts ambiguous trailers
// and reads ahead into a buffer that we cannot inspect. http1.ChunkReader decodes chunked requests
// and responses instead.
//
// A response body always matches its declared length. fasthttp measures buffered bodies, and
// streamed ones pass through streamedBody.Write. If a body falls short, the connection is closed.
//
// The request body may be read while the response is being sent. One other goroutine does the
// reading, and it has exited by the time Send's done callback returns. The connection is closed
// after such a response.
//
// A connection stays open only if the whole request arrived before the response. The response waits
// up to 250 ms while an unread body of up to 64 KiB is drained. Draining it afterwards would let a
// faulty proxy reuse the connection too early, and one client could then borrow another's token.
// HAProxy 2.6 does this if trailers end an HTTP/2 request before its Content-Length.
//
// Waiting requests are suspended (Exchange.Suspend) because fasthttp holds on to its read buffer
// while a handler runs. The server later feeds the same request to a new ServeConn. Tunnels and
// quiet streams leave fasthttp for the same reason (ErrDetach).
//
// Conn sets the deadline for each read because fasthttp's timeouts apply to the whole body and
// cannot be reloaded.
//
// The last response on a connection carries "Connection: close", since a request that arrived while
// the socket was closing would be lost. For the same reason, Shutdown empties the accept queue and
// lets idle connections send one more request (Config.IdleGrace).
//
// A write is dropped if its client has disconnected; see abandoned.go.
//
// Only a connection's own goroutine frees its resources. Other goroutines just close the socket
// (Conn.CloseSoon).
//
// Large request bodies and responses share one memory limit (Limits.MemoryBytes). A per-request
// limit would not protect against many concurrent requests.
package httpserver
