package proxy

import (
	"errors"
	"io"
	"os"
	"slices"
	"time"

	"github.com/dengine/dengine/lb/internal/httpmsg"
	"github.com/dengine/dengine/lb/internal/pool"
)

// This file buffers response bodies. A request cannot be retried once the client has seen part of
// its response, so the balancer reads as much as it can before it forwards anything.

// smallBodyTimeout is how long to wait for a small body that the backend may still be producing.
// When it expires, we forward what we have, since it could be progress output from a long job.
const smallBodyTimeout = 50 * time.Millisecond

// bufferResponse buffers the response body, unless it has to be streamed.
func (x *exchange) bufferResponse(conn *pool.Conn) error {
	switch length := x.buffers.response.Length; {
	case length <= 0:
		return nil
	case length <= httpmsg.MaxSmallResponse:
		return x.readSmallBody(conn, length)
	case x.isBodyReady() && x.upload == nil && x.reserveResponse(length):
		return x.readLargeBody(conn, length)
	}
	return nil
}

// isBodyReady reports whether the backend had the whole body when it sent the headers. If so, waiting
// for the body does not hold back any output, and a pause means that the backend is in trouble.
func (x *exchange) isBodyReady() bool {
	return !x.isAppRequest || (x.isRoute && x.buffers.response.Buffered)
}

// isBuffered reports whether the attempt has read the whole response body.
func (x *exchange) isBuffered() bool {
	return len(x.attempt.body) == x.buffers.response.Length || len(x.buffers.chunks) > 0
}

// readSmallBody reads a body of at most httpmsg.MaxSmallResponse bytes into attempt.body.
func (x *exchange) readSmallBody(conn *pool.Conn, length int) error {
	x.buffers.body = slices.Grow(x.buffers.body[:0], length)
	x.attempt.body = x.buffers.body[:length]
	if x.isBodyReady() || conn.Reader.Buffered() >= length {
		return x.readBodyPart(conn, x.attempt.body)
	}

	x.attempt.deadline = time.Now().Add(smallBodyTimeout)
	n, err := io.ReadFull(conn.Reader, x.attempt.body)
	x.attempt.body = x.attempt.body[:n]
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil // streamResponse forwards the rest
	}
	return err
}

// readLargeBody reads the body into buffers.chunks.
func (x *exchange) readLargeBody(conn *pool.Conn, length int) error {
	for remaining := length; remaining > 0; remaining -= len(copyBuffer{}) {
		chunk := copyBufferPool.Get().(*copyBuffer)
		x.buffers.chunks = append(x.buffers.chunks, chunk)
		if err := x.readBodyPart(conn, chunk[:min(remaining, len(chunk))]); err != nil {
			return err
		}
	}
	return nil
}

// readBodyPart fills p from the response body. Any progress restarts the attempt's timeout and
// shows all pending reads that the backend is alive, even if they are stuck behind this one on a slow
// link.
func (x *exchange) readBodyPart(conn *pool.Conn, p []byte) error {
	x.attempt.receiving = true
	for len(p) > 0 {
		if conn.Reader.Buffered() == 0 {
			x.attempt.deadline = time.Now().Add(x.timeout())
			x.attempt.backend.Outlier.RecordResponse()
		}

		n, err := conn.Reader.Read(p)
		p = p[n:]
		if err != nil && len(p) > 0 {
			return err
		}
	}
	return nil
}

// reserveResponse reserves memory for a large body until the request finishes, and reports whether
// it succeeded. Responses may use only half of Limits.MemoryBytes. Otherwise, clients that don't read
// theirs could leave no room for the request bodies that writes need for their retries.
func (x *exchange) reserveResponse(length int) bool {
	limit := x.settings.Limits.MemoryBytes / 2
	if length > limit {
		return false
	}

	const chunkSize = len(copyBuffer{})
	needed := (length+chunkSize-1)/chunkSize*chunkSize - x.reserved // an earlier attempt may have reserved some
	if needed <= 0 {
		return true
	}

	shares := &x.proxy.responseShares
	if !shares.TryAcquire(x.clientAddr, int64(needed), int64(limit)) {
		return false
	}
	if !x.client.Reserve(needed) {
		shares.Release(x.clientAddr, int64(needed))
		return false
	}
	x.reserved += needed
	return true
}

// releaseChunks discards the large body from the most recent attempt, if any.
func (x *exchange) releaseChunks() {
	for _, chunk := range x.buffers.chunks {
		copyBufferPool.Put(chunk)
	}
	clear(x.buffers.chunks)
	x.buffers.chunks = x.buffers.chunks[:0]
}

// releaseResponse releases the memory for a large body. The server releases its own reservation.
func (x *exchange) releaseResponse() {
	x.releaseChunks()
	if x.reserved > 0 {
		x.proxy.responseShares.Release(x.clientAddr, int64(x.reserved))
	}
}
