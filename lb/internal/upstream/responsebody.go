package upstream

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
func (t *Trip) bufferResponse(conn *pool.Conn) error {
	switch length := t.response.Length; {
	case length <= 0:
		return nil
	case length <= httpmsg.MaxSmallResponse:
		return t.readSmallBody(conn, length)
	case t.isWatching: // it will be discarded
	case t.isBodyReady() && t.req.Upload == nil && t.reserveResponse(length):
		return t.readLargeBody(conn, length)
	}
	return nil
}

// isBodyReady reports whether the backend had the whole body when it sent the headers. If so, waiting
// for the body does not hold back any output, and a pause means that the backend is in trouble.
func (t *Trip) isBodyReady() bool {
	return t.req.Target == NodeAPI || (t.req.Target == Route && t.response.Buffered)
}

// isBuffered reports whether the attempt has read the whole response body.
func (t *Trip) isBuffered() bool {
	return len(t.body) == t.response.Length || len(t.chunks) > 0
}

// readSmallBody reads a body of at most httpmsg.MaxSmallResponse bytes into t.body.
func (t *Trip) readSmallBody(conn *pool.Conn, length int) error {
	t.bodyBuf = slices.Grow(t.bodyBuf[:0], length)
	t.body = t.bodyBuf[:length]
	if t.isBodyReady() || conn.Reader.Buffered() >= length {
		return t.readBodyPart(conn, t.body)
	}

	t.deadline = time.Now().Add(smallBodyTimeout)
	n, err := io.ReadFull(conn.Reader, t.body)
	t.body = t.body[:n]
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil // streamResponse forwards the rest
	}
	return err
}

// readLargeBody reads the body into t.chunks.
func (t *Trip) readLargeBody(conn *pool.Conn, length int) error {
	for remaining := length; remaining > 0; remaining -= len(copyBuffer{}) {
		chunk := copyBufferPool.Get().(*copyBuffer)
		t.chunks = append(t.chunks, chunk)
		if err := t.readBodyPart(conn, chunk[:min(remaining, len(chunk))]); err != nil {
			return err
		}
	}
	return nil
}

// readBodyPart fills p from the response body. Any progress restarts the attempt's timeout and
// shows all pending reads that the backend is alive, even if they are stuck behind this one on a slow
// link.
func (t *Trip) readBodyPart(conn *pool.Conn, p []byte) error {
	t.phase = buffering
	for len(p) > 0 {
		if conn.Reader.Buffered() == 0 {
			t.deadline = time.Now().Add(t.req.Timeout)
			t.order.Backend.Outlier.RecordResponse()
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
func (t *Trip) reserveResponse(length int) bool {
	limit := t.req.Limits.MemoryBytes / 2
	if length > limit {
		return false
	}

	const chunkSize = len(copyBuffer{})
	needed := (length+chunkSize-1)/chunkSize*chunkSize - t.reserved // an earlier attempt may have reserved some
	if needed <= 0 {
		return true
	}

	shares := t.env.ResponseShares
	if !shares.TryAcquire(t.req.ClientAddr, int64(needed), int64(limit)) {
		return false
	}
	if !t.req.Client.Reserve(needed) {
		shares.Release(t.req.ClientAddr, int64(needed))
		return false
	}
	t.reserved += needed
	return true
}

// releaseChunks discards the large body from the most recent attempt, if any.
func (t *Trip) releaseChunks() {
	for _, chunk := range t.chunks {
		copyBufferPool.Put(chunk)
	}
	clear(t.chunks)
	t.chunks = t.chunks[:0]
}

// releaseResponse releases the memory for a large body. The server releases its own reservation.
func (t *Trip) releaseResponse() {
	t.releaseChunks()
	if t.reserved > 0 {
		t.env.ResponseShares.Release(t.req.ClientAddr, int64(t.reserved))
		t.reserved = 0
	}
}
