package client

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"strconv"
	"time"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
)

// A page is the response to a read of several keys.
type page struct {
	kvbinary.Header
	items []pageItem
}

// A pageItem is an element of a page. Its ETag is 0 if the key does not exist.
type pageItem kvbinary.Item[string]

func (p pageItem) item() Item { return Item{Key: p.Key, Value: p.Value, ETag: p.ETag} }

func (p pageItem) change() Change { return Change{Item: p.item(), Deleted: p.ETag == 0} }

// expiringItem is like item but also sets Expires, given when p was received.
func (p pageItem) expiringItem(received time.Time) Item {
	it := p.item()
	if p.TTL != 0 {
		it.Expires = received.Add(p.TTL)
	}
	return it
}

// fetchPage is like send for a request whose response is a page.
//
// It asks for the binary form, but the server may ignore that. Commands such as "dengine-node kv" are
// upgraded with their node, and so before the rest of the cluster.
func (c *Client) fetchPage(ctx context.Context, r request) (*page, error) {
	r.wantsPage = true
	resp, err := c.send(ctx, r)
	if err != nil {
		return nil, err
	}
	return decodePage(resp)
}

// decodePage returns the page in a successful response.
func decodePage(resp response) (*page, error) {
	if resp.page != nil {
		return resp.page, nil
	}

	var body struct {
		Items         []jsonItem
		Cursor, Since string
		More          bool
	}
	if err := json.Unmarshal(resp.body, &body); err != nil {
		return nil, unexpectedResponse("no JSON")
	}
	if body.Items == nil {
		return nil, unexpectedResponse("no items")
	}

	p := &page{Header: kvbinary.Header{Cursor: body.Cursor, Since: body.Since, More: body.More}}
	for _, it := range body.Items {
		p.items = append(p.items, it.decode())
	}
	return p, nil
}

// jsonItem is the JSON form of an item or a failed check.
type jsonItem struct {
	Key, Value, ETag, TTL string
	KeyBytes              []byte `json:"key_base64"`
	ValueBytes            []byte `json:"value_base64"`
	Queued                bool
}

func (j jsonItem) decode() pageItem {
	it := pageItem{Key: j.Key + string(j.KeyBytes), Value: j.Value + string(j.ValueBytes), ETag: parseETag(j.ETag), Queued: j.Queued}
	if ttl, err := time.ParseDuration(j.TTL); err == nil {
		it.TTL = max(ttl, 1) // it is rounded, possibly to zero
	}
	return it
}

// An eventPage is a page of changes in a stream.
type eventPage struct {
	updates     []Change
	more, reset bool
}

func unmarshalEventPage(data []byte) (eventPage, error) {
	var body struct {
		Items       []jsonItem
		More, Reset bool
	}
	if json.Unmarshal(data, &body) != nil || body.Items == nil {
		return eventPage{}, unexpectedResponse("no items")
	}

	p := eventPage{more: body.More, reset: body.Reset}
	for _, it := range body.Items {
		p.updates = append(p.updates, it.decode().change())
	}
	return p, nil
}

// A pageScanner is a shortcut for unmarshalEventPage, which would take much of a watcher's CPU time. It
// only knows the exact form that nodes send, and gives up on anything else, such as a new field.
type pageScanner struct {
	rest    []byte
	failed  bool
	scratch []byte // reused for strings with escapes
}

// scan decodes a page, and reports whether it could.
func (s *pageScanner) scan(data []byte) (p eventPage, ok bool) {
	s.rest, s.failed = data, false
	s.expect(`{"items":[`)
	for !s.failed && !s.accept(`]`) {
		if len(p.updates) > 0 {
			s.expect(`,`)
		}
		p.updates = append(p.updates, s.item())
	}

	s.expect(`,"since":"`)
	s.text()
	if p.more = s.accept(`,"more":true`); !p.more {
		s.expect(`,"more":false`)
	}
	p.reset = s.accept(`,"reset":true`)
	return p, !s.failed && string(s.rest) == `}`
}

func (s *pageScanner) item() (c Change) {
	s.expect(`{"key`)
	c.Key = s.keyOrValue()
	if c.Deleted = s.accept(`,"found":false}`); c.Deleted {
		return c
	}

	s.expect(`,"found":true,"value`)
	c.Value = s.keyOrValue()
	s.expect(`,"etag":"\"`)
	c.ETag = s.positive()
	s.expect(`\"","writes":`)
	s.positive()
	if s.accept(`,"ttl":"`) {
		s.text()
	}
	s.expect(`}`)
	return c
}

// keyOrValue consumes the rest of a field's name, and its value.
func (s *pageScanner) keyOrValue() string {
	if s.accept(`":"`) {
		return string(s.text())
	}

	s.expect(`_base64":"`)
	decoded, err := base64.StdEncoding.AppendDecode(nil, s.text())
	s.failed = s.failed || err != nil
	return string(decoded)
}

// text consumes a string after its opening quote. The result is valid until the next call.
func (s *pageScanner) text() []byte {
	if plain, rest, ok := bytes.Cut(s.rest, []byte(`"`)); ok && bytes.IndexByte(plain, '\\') < 0 {
		s.rest = rest
		return plain
	}

	in, out := s.rest, s.scratch[:0]
	for i := 0; i+1 < len(in); i++ {
		switch c, next := in[i], in[i+1]; {
		case c == '"':
			s.rest, s.scratch = in[i+1:], out
			return out
		case c != '\\':
			out = append(out, c)
		case unescaped[next] != 0:
			out = append(out, unescaped[next])
			i++
		default:
			code, err := strconv.ParseUint(string(in[i+2:min(i+6, len(in))]), 16, 16)
			s.failed = s.failed || next != 'u' || err != nil || utf16.IsSurrogate(rune(code))
			out = utf8.AppendRune(out, rune(code))
			i += len("u0000")
		}
	}
	s.failed = true
	return nil
}

// unescaped maps the character after a backslash to the one that they stand for.
var unescaped = [256]byte{'"': '"', '\\': '\\', 'b': '\b', 'f': '\f', 'n': '\n', 'r': '\r', 't': '\t'}

func (s *pageScanner) positive() uint64 {
	digits := 0
	for digits < len(s.rest) && '0' <= s.rest[digits] && s.rest[digits] <= '9' {
		digits++
	}

	n, err := strconv.ParseUint(string(s.rest[:digits]), 10, 64)
	s.rest, s.failed = s.rest[digits:], s.failed || err != nil || n == 0
	return n
}

// accept consumes literal if it comes next.
func (s *pageScanner) accept(literal string) (ok bool) {
	s.rest, ok = bytes.CutPrefix(s.rest, []byte(literal))
	return ok
}

func (s *pageScanner) expect(literal string) { s.failed = !s.accept(literal) || s.failed }
