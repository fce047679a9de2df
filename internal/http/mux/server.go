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

// Server is a node's end of a mux.
type Server struct {
	conn    net.Conn
	client  *connlimit.Client // nil if no Listener counts the connection
	out     *writer
	serve   func(*Batch) bool
	serving sync.WaitGroup

	mu        sync.Mutex
	isBusy    [protocol.MaxStreams]bool // by stream: a request has no response yet
	batches   int                       // that are being served
	isClosing bool
}

// NewServer returns a Server for a connection. serve is called in a new goroutine for each Batch,
// and must respond to all of its requests. If it returns false, the connection is closed.
func NewServer(c net.Conn, writeTimeout time.Duration, serve func(*Batch) bool) *Server {
	return &Server{conn: c, client: connlimit.ClientOf(c), out: newWriter(c, writeTimeout), serve: serve}
}

// Batch has requests that arrived together. Serving them together is much cheaper: writes share a
// log entry, and reads the leader's confirmation.
type Batch struct {
	server   *Server
	requests []request
	messages []byte
}

// request is a request in a Batch.
type request struct {
	stream uint32
	end    int // of its message in Batch.messages
}

var batchPool = sync.Pool{New: func() any { return new(Batch) }}

// Requests returns the stream and the message of each request. A message may be any bytes.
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

// Respond copies the response to a request, of at most protocol.MaxMessage bytes. The responses
// are sent when the Batch has been served, or earlier if they are long: then Respond may block.
func (b *Batch) Respond(stream uint32, message []byte) {
	s := b.server
	s.out.makeRoom()
	s.mu.Lock()
	s.isBusy[stream] = false
	s.mu.Unlock()
	s.out.add(stream, message)
}

// Run serves the connection until it closes, or the client breaks the protocol. It returns after all
// requests were served.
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
		if !protocol.HasFrame(r) { // the batch must not wait for requests that have not arrived
			s.out.makeRoom()
			s.start(b)
			b = s.newBatch()
		}
	}
	_ = s.conn.Close()
	s.serving.Wait()
}

func (s *Server) newBatch() *Batch {
	b := batchPool.Get().(*Batch)
	*b = Batch{server: s, requests: b.requests[:0], messages: b.messages[:0]}
	return b
}

// markBusy marks a stream as busy. It returns false if the stream's previous request has no response.
func (s *Server) markBusy(stream uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	wasBusy := s.isBusy[stream]
	s.isBusy[stream] = true
	return !wasBusy
}

// start serves a batch in a new goroutine.
func (s *Server) start(b *Batch) {
	if s.client != nil {
		// The mux stays idle for the limit on connections, or clients could fill the port with
		// muxes. The balancer retries what an eviction leaves without a response.
		s.client.SetIdle(time.Now())
	}
	s.mu.Lock()
	s.batches++
	s.mu.Unlock()
	s.serving.Go(func() {
		isServed := s.serve(b)
		batchPool.Put(b)
		s.out.flush(math.MaxInt) // no handover, because the connection may be closed below
		s.mu.Lock()
		defer s.mu.Unlock()
		s.batches--
		isFinished := s.isClosing && s.batches == 0
		if isFinished || !isServed {
			_ = s.conn.Close()
		}
	})
}

// Close closes the connection once all requests that were received have their responses. It does
// not wait for that; Run does.
func (s *Server) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isClosing = true
	if s.batches == 0 {
		_ = s.conn.Close()
	}
}
