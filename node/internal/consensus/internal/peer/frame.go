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

// maxFrameBytes is the size limit of a frame, so that unauthenticated callers cannot use much memory.
const maxFrameBytes = 64 << 10

// exchange writes a frame that holds request, and reads a frame into response. It returns when ctx is done, or
// after limit. The connection is useless after an error.
func exchange(ctx context.Context, c net.Conn, limit time.Duration, request, response any) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
	err := WriteFrame(c, request)
	if err == nil {
		err = ReadFrame(c, response)
	}
	if !stop() { // ctx is done
		return context.Cause(ctx)
	}
	return err
}

// WriteFrame writes a frame: the length of the body in four bytes, big-endian, and the body, which
// holds v as JSON.
func WriteFrame(w io.Writer, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return err
	}
	head := binary.BigEndian.AppendUint32(nil, uint32(len(body)))
	_, err = w.Write(append(head, body...))
	return err
}

// ReadFrame reads a frame, and decodes its JSON into v.
func ReadFrame(r io.Reader, v any) error {
	body, err := readFrame(r)
	if err != nil {
		return err
	}
	return json.Unmarshal(body, v)
}

// readFrame returns the body of a frame. It returns an error if the body is longer than
// maxFrameBytes.
func readFrame(r io.Reader) ([]byte, error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n > maxFrameBytes {
		return nil, fmt.Errorf("frame is %d bytes but the limit is %d", n, maxFrameBytes)
	}
	body := make([]byte, n)
	_, err := io.ReadFull(r, body)
	return body, err
}
