package httpapi

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"

	"github.com/dengine/dengine/node/internal/engine"
)

// A cursor marks where to resume a scan. It is opaque to clients, but they can forge one, so its
// range needs the same checks as any other.
//
// Its binary form starts with the index and has one of two layouts:
//
//	index, prefix length, start
//	index, 0xff, flags, prefix length, start length, start, end
//
// The first is for scans without options. No prefix is long enough for its length to start with 0xff.
type cursor struct {
	index uint64       // log index at which the previous page was read
	rest  engine.Range // the keys that remain; Limit is not stored
}

const (
	cursorHasOptions = 0xff

	cursorReverse  = 1 << 0
	cursorKeysOnly = 1 << 1
)

// cursorEncoding converts a cursor's binary form to text.
var cursorEncoding = base64.RawURLEncoding.Strict()

// nextCursor returns the cursor for the page after this one, or "" if there is none.
func nextCursor(page *engine.Page, scan engine.Range) string {
	if page.Next == nil {
		return ""
	}

	c := cursor{index: page.Index, rest: scan}
	if scan.Reverse {
		c.rest.End = page.Next
	} else {
		c.rest.Start = page.Next
	}
	return string(c.append(nil))
}

func (c *cursor) hasOptions() bool { return len(c.rest.End) > 0 || c.rest.Reverse || c.rest.KeysOnly }

func (c *cursor) append(b []byte) []byte {
	r := &c.rest
	raw := binary.BigEndian.AppendUint64(nil, c.index)
	if !c.hasOptions() {
		raw = binary.BigEndian.AppendUint16(raw, uint16(len(r.Prefix)))
		return cursorEncoding.AppendEncode(b, append(raw, r.Start...))
	}

	var flags byte
	if r.Reverse {
		flags |= cursorReverse
	}
	if r.KeysOnly {
		flags |= cursorKeysOnly
	}
	raw = append(raw, cursorHasOptions, flags)
	raw = binary.BigEndian.AppendUint16(raw, uint16(len(r.Prefix)))
	raw = binary.BigEndian.AppendUint16(raw, uint16(len(r.Start)))
	raw = append(raw, r.Start...)
	return cursorEncoding.AppendEncode(b, append(raw, r.End...))
}

var errBadCursor = badInput(argCursor, "not a cursor returned by GET /kv; omit it to start from the first page")

func parseCursor(text []byte) (c cursor, err error) {
	raw, err := cursorEncoding.AppendDecode(nil, text)
	if err != nil || len(raw) < 8+2 {
		return c, errBadCursor
	}
	c.index = binary.BigEndian.Uint64(raw)
	raw = raw[8:]

	r := &c.rest
	prefixLen := int(binary.BigEndian.Uint16(raw))
	r.Start = raw[2:]
	if raw[0] == cursorHasOptions {
		if len(raw) < 6 || raw[1] > cursorReverse|cursorKeysOnly {
			return c, errBadCursor
		}
		r.Reverse = raw[1]&cursorReverse != 0
		r.KeysOnly = raw[1]&cursorKeysOnly != 0
		prefixLen = int(binary.BigEndian.Uint16(raw[2:]))

		bounds := raw[6:]
		startLen := int(binary.BigEndian.Uint16(raw[4:]))
		if startLen > len(bounds) {
			return c, errBadCursor
		}
		r.Start, r.End = bounds[:startLen], bounds[startLen:]
	}

	// The bound that advances with each page is always set, and supplies the prefix.
	next := r.Start
	if r.Reverse {
		next = r.End
	}
	if len(next) == 0 || prefixLen > len(next) || c.hasOptions() != (raw[0] == cursorHasOptions) {
		return c, errBadCursor
	}
	r.Prefix = next[:prefixLen]
	return c, nil
}

// resume returns the range for the next page. asked holds the request's other parameters, which may
// repeat the first page's or skip ahead, but must not contradict the cursor.
func (c *cursor) resume(asked engine.Range) (engine.Range, error) {
	r := c.rest
	r.Limit = asked.Limit
	differs := func(given, stored []byte) bool { return len(given) > 0 && !bytes.Equal(given, stored) }

	switch {
	case asked.Prefix != nil && !bytes.Equal(asked.Prefix, r.Prefix):
		return r, badInput(argCursor, "belongs to a scan with the prefix %.100q, not %.100q", r.Prefix, asked.Prefix)
	case asked.Reverse && !r.Reverse:
		return r, badInput(argCursor, "belongs to a scan without reverse")
	case asked.KeysOnly && !r.KeysOnly:
		return r, badInput(argCursor, "belongs to a scan without keys_only")
	case r.Reverse && differs(asked.Start, r.Start):
		return r, badInput(argCursor, "belongs to a scan with the start %.100q, not %.100q", r.Start, asked.Start)
	case !r.Reverse && differs(asked.End, r.End):
		return r, badInput(argCursor, "belongs to a scan with the end %.100q, not %.100q", r.End, asked.End)
	}

	if bytes.Compare(asked.Start, r.Start) > 0 {
		r.Start = asked.Start
	}
	if len(asked.End) > 0 && bytes.Compare(asked.End, r.End) < 0 {
		r.End = asked.End
	}
	return r, nil
}
