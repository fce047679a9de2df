package protocol

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"

	"github.com/valyala/fasthttp"
)

// Mux is the value of the Upgrade header with which a balancer turns a connection to PathMux into a
// mux. From then on, both sides send frames. A frame has one complete HTTP request or response,
// and the number of its stream. A stream has one request at a time.
const Mux = "dengine-mux"

const (
	// MaxMessage is the maximum length of the request or response in a frame, in bytes.
	MaxMessage = 64 << 10
	// MaxStreams is how many requests on one mux can wait for their responses.
	MaxStreams = 1024
	// StatusSendAlone is the status with which a node declines a request in a frame, for example
	// because the value is long. The node has not executed the request, and the balancer sends it
	// again over an ordinary connection. A route of a program that cannot recognise a repeated
	// request declines a sequence number in the same way, and then gets the request without one.
	StatusSendAlone = fasthttp.StatusMisdirectedRequest
)

// frameHeader is the size of what precedes the message: its length and the number of its stream, in
// four bytes each, big-endian.
const frameHeader = 8

// ErrFrame means that a frame has an invalid length or stream number.
var ErrFrame = errors.New("invalid frame")

// AppendFrame appends a frame with a message to b.
func AppendFrame(b []byte, stream uint32, message []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(message)))
	b = binary.BigEndian.AppendUint32(b, stream)
	return append(b, message...)
}

// NewFrameReader returns a reader whose buffer is large enough for ReadFrame.
func NewFrameReader(r io.Reader) *bufio.Reader {
	return bufio.NewReaderSize(r, frameHeader+MaxMessage)
}

// ReadFrame returns the next message and its stream. The message is valid until r is used again.
func ReadFrame(r *bufio.Reader) (stream uint32, message []byte, err error) {
	header, err := r.Peek(frameHeader)
	if err != nil {
		return 0, nil, err
	}
	length := binary.BigEndian.Uint32(header)
	stream = binary.BigEndian.Uint32(header[4:])
	if length == 0 || length > MaxMessage || stream >= MaxStreams {
		return 0, nil, ErrFrame
	}
	frame, err := r.Peek(frameHeader + int(length))
	if err != nil {
		return 0, nil, err
	}
	_, err = r.Discard(len(frame))
	return stream, frame[frameHeader:], err
}

// HasFrame reports whether ReadFrame would return without reading from the connection.
func HasFrame(r *bufio.Reader) bool {
	if r.Buffered() < frameHeader {
		return false
	}
	header, _ := r.Peek(frameHeader) // cannot fail
	return r.Buffered() >= frameHeader+int(binary.BigEndian.Uint32(header))
}
