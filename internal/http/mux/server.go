package mux

import (
	"iter"
	"math"
	"net"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/network/connlimit"
	"github.com/dengine/dengine/internal/protocol"
)

// Server is the node's side of a mux.
type Server struct {
	conn    net.Conn
	client  *connlimit.Client // nil if the connection is not subject to a limit
	out     *writer
	serve   func(*Batch) bool
	serving sync.WaitGroup
	next    chan *Batch // to the spare goroutine; closed once no more batches will arrive

	mu      sync.Mutex
	busy    [protocol.MaxStreams]bool // whether each stream has an unanswered request
	batches int                       // number of batches being served
	closing bool
	spare   bool // a goroutine has finished its batch and is waiting on next
}

// NewServer returns a Server for c. It calls serve concurrently for each Batch. serve must
// respond to every request in the batch, and can return false to close the connection.
func NewServer(c net.Conn, writeTimeout time.Duration, serve func(*Batch) bool) *Server {
	return &Server{
		conn:   c,
		client: connlimit.ClientFor(c),
		out:    newWriter(c, writeTimeout),
		serve:  serve,
		next:   make(chan *Batch, 1),
	}
}

// A Batch is a group of requests that arrived together. Serving them as a group is much cheaper,
// because writes share one log entry and reads share one confirmation from the leader.
type Batch struct {
	server   *Server
	requests []request
	messages []byte
}

type request struct {
	stream uint32
	end    int // end offset in Batch.messages
}

var batchPool = sync.Pool{New: func() any { return new(Batch) }}

// Requests iterates over the stream ID and message of each request. The messages have not been
// validated.
func (b *Batch) Requests() iter.Seq2[uint32, []byte] {
	return func(yield func(uint32, []byte) bool) {
		start := 0
		for _, r := range b.requests {
			if !yield(r.stream, b.messages[start:r.end:r.end]) {
				return
			}
			start = r.end
		}
	}
}

// Respond queues a copy of message, which must not exceed protocol.MaxMessage bytes. Responses are
// normally flushed once the batch has been served. If too much data is queued, it is flushed early
// and Respond may block.
func (b *Batch) Respond(stream uint32, message []byte) {
	s := b.server
	s.out.waitForSpace()
	s.mu.Lock()
	s.busy[stream] = false
	s.mu.Unlock()
	s.out.enqueue(stream, message)
}

// Run serves the connection until it closes or the client violates the protocol. It waits for
// in-flight requests before returning.
func (s *Server) Run() {
	r := protocol.NewFrameReader(s.conn)
	b := s.newBatch()
	for {
		stream, message, err := protocol.ReadFrame(r)
		if err != nil || !s.markBusy(stream) {
			break
		}

		b.messages = append(b.messages, message...)
		b.requests = append(b.requests, request{stream, len(b.messages)})
		if !protocol.HasFrame(r) { // don't delay the batch by waiting for more requests
			s.out.waitForSpace()
			s.start(b)
			b = s.newBatch()
		}
	}

	_ = s.conn.Close()
	close(s.next)
	s.serving.Wait()
}

func (s *Server) newBatch() *Batch {
	b := batchPool.Get().(*Batch)
	*b = Batch{server: s, requests: b.requests[:0], messages: b.messages[:0]}
	return b
}

// markBusy marks a stream as busy. It returns false if the stream was already busy.
func (s *Server) markBusy(stream uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	wasBusy := s.busy[stream]
	s.busy[stream] = true
	return !wasBusy
}

// start serves a batch in another goroutine. It reuses the spare one if there is any, because growing
// a new goroutine's stack costs as much as several requests.
func (s *Server) start(b *Batch) {
	if s.client != nil {
		// A mux always counts as idle so that it can be evicted. Otherwise, clients could use muxes
		// to exhaust the connection limit. The balancer retries any requests lost to an eviction.
		s.client.SetIdle(time.Now())
	}

	s.mu.Lock()
	s.batches++
	hadSpare := s.spare
	s.spare = false
	s.mu.Unlock()

	if hadSpare {
		s.next <- b
		return
	}
	s.serving.Go(func() {
		for b != nil && s.run(b) {
			b = <-s.next
		}
	})
}

// run serves a batch, and reports whether the calling goroutine has become the spare one.
func (s *Server) run(b *Batch) (isSpare bool) {
	ok := s.serve(b)
	batchPool.Put(b)
	s.out.flush(math.MaxInt) // don't hand off to another goroutine, since we may close the connection below

	s.mu.Lock()
	defer s.mu.Unlock()
	s.batches--
	finished := s.closing && s.batches == 0
	if finished || !ok {
		_ = s.conn.Close()
	}

	isSpare = !s.spare
	s.spare = true
	return isSpare
}

// Close closes the connection once all received requests have been answered. It does not block;
// wait for Run to return instead.
func (s *Server) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closing = true
	if s.batches == 0 {
		_ = s.conn.Close()
	}
}
