package kv

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"errors"
)

// These errors are returned when a Position cannot be used.
var (
	// ErrTooOld means that this node cannot determine what has changed since the position.
	ErrTooOld = errors.New("this node cannot list the changes since this position; " +
		"discard your copy of the keys and start again with an empty position")
	// ErrAhead means that the position is newer than the state being read.
	ErrAhead = errors.New("the position is newer than this node's state")
)

// A stamp identifies a point in the cluster's history. The revision is used to find writes, and the
// log index to find removals, because expiring a key does not consume a revision. The zero value
// represents the empty state.
type stamp struct{ rev, index uint64 }

// A Position records how up to date a client's copy of a prefix is. The zero value represents an
// empty copy. See "Changes" in docs/internals/state.md.
type Position struct {
	base   stamp  // keys at or after next are at least this recent
	round  stamp  // keys before next are at least this recent
	next   string // first key of the next page; empty between rounds
	newest uint64 // log index of the newest state that any page was read from

	// count is the number of keys under the prefix at base. It is known only if the client's copy
	// was consistent then.
	count    uint64
	hasCount bool
}

// UnchangedUntil moves p forward to a log index. The caller must know that its prefix had not changed
// by then, and p must not be partial.
func (p Position) UnchangedUntil(index uint64) Position {
	p.base.index = max(p.base.index, index)
	return p
}

// Index returns the log index that a node must have applied before it can resume from p.
func (p Position) Index() uint64 { return p.newest }

// IsPartial reports whether the client has yet to finish its first or current round of pages.
func (p Position) IsPartial() bool { return p.base == stamp{} || p.next != "" }

var positionEncoding = base64.RawURLEncoding.Strict()

const positionChecksumBytes = 6

// positionChecksum ties an encoded position to its cluster and prefix. It is only meant to catch
// mistakes, since a forged position cannot reveal any keys that the client could not list anyway.
func positionChecksum(encoded []byte, cluster, prefix string) []byte {
	b := appendBytes(nil, cluster)
	b = appendBytes(b, prefix)
	sum := sha256.Sum256(append(b, encoded...))
	return sum[:positionChecksumBytes]
}

// Text encodes p as a token for clients. The result can be used in URLs and JSON without escaping.
func (p Position) Text(cluster, prefix string) string {
	round := p.round
	if p.hasCount {
		// The count takes the place of the round, which is unused between rounds.
		round = stamp{p.count + 1, p.base.index}
	}

	b := appendUvarints(nil, p.base.rev, p.base.index, round.rev, round.index, p.newest)
	if p.next != "" {
		b = append(b, p.next[len(prefix):]...)
	}
	return positionEncoding.EncodeToString(append(positionChecksum(b, cluster, prefix), b...))
}

// ParsePosition is the inverse of Position.Text. The empty string yields the zero Position. It
// returns ErrTooOld if text is malformed or was issued for a different cluster or prefix.
func ParsePosition(text, cluster, prefix string) (Position, error) {
	if text == "" {
		return Position{}, nil
	}

	b, err := positionEncoding.DecodeString(text)
	if err != nil || len(b) < positionChecksumBytes {
		return Position{}, ErrTooOld
	}

	r := reader{b: b[positionChecksumBytes:]}
	p := Position{
		base:   stamp{r.uvarint(), r.uvarint()},
		round:  stamp{r.uvarint(), r.uvarint()},
		newest: r.uvarint(),
	}
	if r.invalid || !bytes.Equal(b[:positionChecksumBytes], positionChecksum(b[positionChecksumBytes:], cluster, prefix)) {
		return Position{}, ErrTooOld
	}

	if len(r.b) > 0 {
		p.next = prefix + string(r.b)
	} else if p.round.rev > 0 {
		p.count, p.hasCount = p.round.rev-1, true
		p.round = stamp{}
	}
	return p, nil
}
