package peer

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"time"
)

// maxFrameBytes limits the frame size so that unauthenticated callers cannot make us allocate much
// memory.
const maxFrameBytes = 64 << 10

// exchange is like roundTrip but gives up when ctx is done or the timeout expires. The connection
// must not be reused after an error.
func exchange(ctx context.Context, c net.Conn, timeout time.Duration, request, response any) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
	err := roundTrip(c, request, response)
	if !stop() { // ctx is done
		return context.Cause(ctx)
	}
	return err
}

// roundTrip writes request as a frame and decodes the next frame into response.
func roundTrip(c io.ReadWriter, request, response any) error {
	if err := WriteFrame(c, request); err != nil {
		return err
	}
	return ReadFrame(c, response)
}

// WriteFrame writes v as JSON, prefixed with its length as a 4-byte big-endian integer.
func WriteFrame(w io.Writer, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return err
	}
	header := binary.BigEndian.AppendUint32(nil, uint32(len(body)))
	_, err = w.Write(append(header, body...))
	return err
}

// ReadFrame reads a frame and decodes its JSON body into v.
func ReadFrame(r io.Reader, v any) error {
	body, err := readRawFrame(r)
	if err != nil {
		return err
	}
	return json.Unmarshal(body, v)
}

// readRawFrame reads a frame and returns its body. It fails if the body is larger than
// maxFrameBytes.
func readRawFrame(r io.Reader) ([]byte, error) {
	var header [4]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return nil, err
	}

	n := binary.BigEndian.Uint32(header[:])
	if n > maxFrameBytes {
		return nil, fmt.Errorf("frame is %d bytes but the limit is %d", n, maxFrameBytes)
	}

	body := make([]byte, n)
	_, err := io.ReadFull(r, body)
	return body, err
}
