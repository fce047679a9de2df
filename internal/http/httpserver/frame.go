package httpserver

import (
	"bufio"
	"bytes"
	"sync"

	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

// Frames parses a batch of mux requests one at a time and serialises their responses. The requests
// go through the same validation as those on a dedicated connection.
type Frames struct {
	exchange Exchange
	header   fasthttp.RequestHeader
	response fasthttp.Response
	message  bytes.Reader
	reader   *bufio.Reader // wraps message
}

var framesPool = sync.Pool{New: func() any { return new(Frames) }}

// ServeFrames calls serve with a pooled Frames. It returns false if serve panicked.
func (s *Server) ServeFrames(serve func(*Frames)) (ok bool) {
	defer func() { s.logPanic(recover()) }()

	f := framesPool.Get().(*Frames)
	if f.reader == nil {
		f.reader = bufio.NewReaderSize(&f.message, protocol.MaxMessage)
		f.header.DisableNormalizing()
		f.response.Header.DisableNormalizing()
	}
	f.exchange.server = s
	f.exchange.Response = &f.response
	f.exchange.body.complete.Store(true)
	f.exchange.arrival++

	serve(f)
	framesPool.Put(f)
	return true
}

// Exchange returns the Exchange that is reused for each request in the batch.
func (f *Frames) Exchange() *Exchange { return &f.exchange }

// Read parses message, which must contain exactly one request. If it is invalid, Read fills in an
// error response and returns false.
func (f *Frames) Read(message []byte) bool {
	problem := f.parse(message)
	if problem != nil {
		f.exchange.rejectAndClose(problem, false)
	}
	return problem == nil
}

func (f *Frames) parse(message []byte) *protocol.Problem {
	x := &f.exchange
	limits := x.server.limits.Load()

	f.message.Reset(message)
	f.reader.Reset(&f.message)
	if err := f.header.Read(f.reader); err != nil {
		x.Head.Method = nil
		return ReadProblem(err, limits)
	}
	if problem := limits.check(&x.Head, &f.header); problem != nil {
		return problem
	}

	x.Body = message[len(message)-f.reader.Buffered():]
	length := max(x.Head.Length, 0) // 0 for http1.Unframed
	if x.Head.Length == http1.Chunked || length != len(x.Body) {
		return protocol.BadRequest("a frame must contain exactly one request, with a body of known length")
	}
	return nil
}

// TakeResponse serialises the response into buf and resets it for the next request. The result is
// valid until the next call.
func (f *Frames) TakeResponse(buf []byte) []byte {
	r := &f.response
	r.Header.SetContentLength(len(r.Body()))
	buf = r.Header.AppendBytes(buf[:0])
	buf = append(buf, r.Body()...)

	r.Reset()
	r.Header.DisableNormalizing()
	f.exchange.finish()
	return buf
}
