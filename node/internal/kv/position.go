package kv

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"errors"
)

// Errors of a Position.
var (
	// ErrTooOld means that this node cannot tell what has changed since a position.
	ErrTooOld = errors.New("this node cannot list the changes since this position; " +
		"discard your copy of the keys and start again with an empty position")
	// ErrAhead means that a position comes from a newer state than the one that is read.
	ErrAhead = errors.New("the position is newer than this node's state")
)

// stamp names a state of a cluster. Written keys are found by the revision. Removed keys are found by
// the log index, because an expiry does not consume a revision. The zero value is the state without
// keys.
type stamp struct{ rev, index uint64 }

// Position describes a client's copy of the keys with one prefix. The zero value is an empty copy.
// See "Changes" in DESIGN.md.
type Position struct {
	base   stamp  // the keys from next on are at least as new as this state
	round  stamp  // the keys before next are at least as new as this state
	next   string // the first key of the next page; empty between two rounds of pages
	newest uint64 // no key is newer than the state with this log index
}

// Index returns the log index that a node must have applied to continue from the position.
func (p Position) Index() uint64 { return p.newest }

// IsPartial reports whether the client has not yet received a complete round of pages.
func (p Position) IsPartial() bool { return p.base == stamp{} || p.next != "" }

var positionText = base64.RawURLEncoding.Strict()

const positionChecksumBytes = 6

// positionChecksum returns a checksum that ties an encoded position to its cluster and its prefix. It
// detects mistakes, and is not a secret: a forged position shows only keys that its client may list
// anyway.
func positionChecksum(encoded []byte, cluster, prefix string) []byte {
	b := appendBytes(nil, cluster)
	b = appendBytes(b, prefix)
	sum := sha256.Sum256(append(b, encoded...))
	return sum[:positionChecksumBytes]
}

// Text returns the position as clients keep it. The text needs no escaping in a URL or in JSON.
func (p Position) Text(cluster, prefix string) string {
	b := appendNumbers(nil, p.base.rev, p.base.index, p.round.rev, p.round.index, p.newest)
	if p.next != "" {
		b = append(b, p.next[len(prefix):]...)
	}
	return positionText.EncodeToString(append(positionChecksum(b, cluster, prefix), b...))
}

// ParsePosition is the reverse of Position.Text. An empty text is the zero Position. The error is
// ErrTooOld if the text is malformed, or belongs to another cluster or prefix.
func ParsePosition(text, cluster, prefix string) (Position, error) {
	if text == "" {
		return Position{}, nil
	}
	b, err := positionText.DecodeString(text)
	if err != nil || len(b) < positionChecksumBytes {
		return Position{}, ErrTooOld
	}
	r := reader{b: b[positionChecksumBytes:]}
	p := Position{
		base:   stamp{r.uvarint(), r.uvarint()},
		round:  stamp{r.uvarint(), r.uvarint()},
		newest: r.uvarint(),
	}
	if r.isInvalid || !bytes.Equal(b[:positionChecksumBytes], positionChecksum(b[positionChecksumBytes:], cluster, prefix)) {
		return Position{}, ErrTooOld
	}
	if len(r.b) > 0 {
		p.next = prefix + string(r.b)
	}
	return p, nil
}
