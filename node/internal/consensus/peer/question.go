package peer

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/membership"
)

// Question is a kind of request between members, besides raft's RPCs. Q is the request's data, and
// A the response's. Asks and Answers are the JSON fields that hold them, and Asks also names the
// kind in the table of rights (rights.go).
type Question[Q, A any] struct{ Asks, Answers string }

// frame has the only field of a request or of a response.
type frame map[string]json.RawMessage

// fieldError is the field of a response that has the text of an error.
const fieldError = "error"

// errUnknownMessage means that this node does not know a kind of message, because it runs an older
// version.
var errUnknownMessage = errors.New("unknown message: the nodes run different versions")

// Handler answers questions of one kind. from is the member that asks.
type Handler func(from membership.Self, q json.RawMessage) (response any, err error)

// HandledBy returns a Handler that calls handle for each question of this kind.
func (k Question[Q, A]) HandledBy(handle func(from membership.Self, q Q) (A, error)) Handler {
	return func(from membership.Self, data json.RawMessage) (any, error) {
		var q Q
		if err := json.Unmarshal(data, &q); err != nil {
			return nil, err
		}
		response, err := handle(from, q)
		return map[string]A{k.Answers: response}, err
	}
}

// Ask sends a question to a member and returns the response. If the member's handler failed, the
// error has the text of the handler's error.
func (k Question[Q, A]) Ask(ctx context.Context, p *Port, to string, q Q) (result A, err error) {
	c := p.takeSpare(to)
	if c == nil {
		if c, err = p.ConnectAt(ctx, streamCluster, to, p.Node.AddressesOf(to)); err != nil {
			return result, err
		}
	}
	var response frame
	if err := exchange(ctx, c, map[string]Q{k.Asks: q}, &response); err != nil {
		c.Close()
		return result, err
	}
	c.release()
	if failed := response[fieldError]; failed != nil {
		var text string
		if err := json.Unmarshal(failed, &text); err != nil {
			return result, err
		}
		return result, errors.New(text)
	}
	err = json.Unmarshal(response[k.Answers], &result)
	return result, err
}

// AskAll sends a question to several members at once, and calls handle with each response or error.
// It returns when all members have answered, or their requests have failed, at the latest when ctx
// ends. Calls of handle never overlap.
func (k Question[Q, A]) AskAll(ctx context.Context, p *Port, to []string, q Q, handle func(member string, a A, err error)) {
	forAll(to, func(m string) (A, error) { return k.Ask(ctx, p, m, q) }, handle)
}

// forAll calls ask for all elements of to at once, and handle with each result. Calls of handle
// never overlap.
func forAll[A any](to []string, ask func(string) (A, error), handle func(string, A, error)) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, one := range to {
		wg.Go(func() {
			a, err := ask(one)
			mu.Lock()
			defer mu.Unlock()
			handle(one, a, err)
		})
	}
	wg.Wait()
}

// serveQuestions answers the questions of a connection, until the caller sends the first byte of
// another kind of stream in place of a frame. It returns that kind. The first byte of a frame is 0.
func (p *Port) serveQuestions(c net.Conn, from caller) (next byte, err error) {
	for {
		first := make([]byte, 1)
		if _, err := io.ReadFull(c, first); err != nil || first[0] != 0 {
			return first[0], err
		}
		var request frame
		if err := ReadFrame(io.MultiReader(bytes.NewReader(first), c), &request); err != nil {
			return 0, err
		}
		response := p.Handlers.Load().respond(from, request)
		if err := WriteFrame(c, response); err != nil {
			return 0, err
		}
		if from.sender != Member { // the caller may be a member by the time of its next question
			return 0, errNoRight
		}
	}
}

// respond returns the response to a request, which has one field.
func (h *Handlers) respond(from caller, request frame) (response any) {
	err := errUnknownMessage
	for kind, data := range request {
		if handle := h.Questions[kind]; handle != nil && len(request) == 1 {
			if err = from.sender.Check(kind); err == nil {
				response, err = handle(from.membership().From, data)
			}
		}
	}
	if err != nil {
		return map[string]string{fieldError: err.Error()}
	}
	return response
}

// maxFrameBytes is the size limit of a frame, so that unauthenticated callers cannot use much memory.
const maxFrameBytes = 64 << 10

// exchange writes a frame that holds out, and reads a frame into in. It ends with ctx.
func exchange(ctx context.Context, c net.Conn, out, in any) error {
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(ctx.Err(), context.Canceled) { // not a timeout, which Outbound.Read blames on the peer
			c.Close()
		}
		_ = c.SetDeadline(time.Unix(1, 0))
	})
	err := WriteFrame(c, out)
	if err == nil {
		err = ReadFrame(c, in)
	}
	if !stop() { // ctx has ended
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
		return nil, fmt.Errorf("frame has %d bytes, limit is %d", n, maxFrameBytes)
	}
	body := make([]byte, n)
	_, err := io.ReadFull(r, body)
	return body, err
}
