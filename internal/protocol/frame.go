package protocol

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"

	"github.com/valyala/fasthttp"
)

// Mux is the Upgrade header value that a balancer sends to PathMux to turn a connection into a mux.
// After the upgrade, both sides exchange frames, each containing a stream ID and one complete HTTP
// request or response. A stream carries one request at a time.
const Mux = "dengine-mux"

const (
	// MaxMessage is the maximum size in bytes of the request or response in a frame.
	MaxMessage = 64 << 10

	// MaxStreams is the maximum number of in-flight requests on one mux.
	MaxStreams = 1024

	// StatusDeclined is returned when a node will not serve a request over a mux, for example
	// because the value is too large. The request has not been executed, and the balancer resends
	// it on a regular connection.
	//
	// An application route that cannot deduplicate requests uses the same status to decline a
	// sequence number. The balancer then resends the request without one.
	StatusDeclined = fasthttp.StatusMisdirectedRequest
)

// frameHeaderSize is the size of a frame's header, which holds the message length and the stream ID
// as big-endian uint32s.
const frameHeaderSize = 8

// ErrFrame is returned for a frame with an invalid length or stream ID.
var ErrFrame = errors.New("invalid frame")

// AppendFrame appends a frame containing message to b and returns the extended buffer.
func AppendFrame(b []byte, stream uint32, message []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(message)))
	b = binary.BigEndian.AppendUint32(b, stream)
	return append(b, message...)
}

// NewFrameReader returns a reader whose buffer is large enough for ReadFrame.
func NewFrameReader(r io.Reader) *bufio.Reader {
	return bufio.NewReaderSize(r, frameHeaderSize+MaxMessage)
}

// ReadFrame reads the next frame. The returned message is only valid until the next use of r.
func ReadFrame(r *bufio.Reader) (stream uint32, message []byte, err error) {
	header, err := r.Peek(frameHeaderSize)
	if err != nil {
		return 0, nil, err
	}

	length := binary.BigEndian.Uint32(header)
	stream = binary.BigEndian.Uint32(header[4:])
	if length == 0 || length > MaxMessage || stream >= MaxStreams {
		return 0, nil, ErrFrame
	}

	frame, err := r.Peek(frameHeaderSize + int(length))
	if err != nil {
		return 0, nil, err
	}
	_, err = r.Discard(len(frame))
	return stream, frame[frameHeaderSize:], err
}

// HasFrame reports whether a complete frame is buffered, so that ReadFrame will not block.
func HasFrame(r *bufio.Reader) bool {
	if r.Buffered() < frameHeaderSize {
		return false
	}
	header, _ := r.Peek(frameHeaderSize) // cannot fail
	return r.Buffered() >= frameHeaderSize+int(binary.BigEndian.Uint32(header))
}
