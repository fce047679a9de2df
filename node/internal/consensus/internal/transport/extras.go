package transport

import (
	"encoding/binary"
	"time"

	"github.com/hashicorp/raft"
)

// extras is what a leader adds to an append. raft's messages have no field for that, and raft frames them
// itself. So extras use the deprecated field Leader, which raft v1.7.3 reads only if the header has no address.
type extras struct {
	timeout  time.Duration // see leadertimeout.go; 0 if there is none
	previous []byte        // the digest of the entry before the append: see conflict.go; may be empty
}

// extrasHeadBytes is the length of the part before the digest: a zero byte, with which no address begins, and
// the timeout in nanoseconds.
const extrasHeadBytes = 1 + 8

// extrasField returns the field of an append that carries the extras.
func extrasField(req *raft.AppendEntriesRequest) *[]byte {
	//lint:ignore SA1019 the field is free because it is deprecated
	return &req.Leader
}

// extrasOf returns the extras of an append. They are zero if it has none.
func extrasOf(req *raft.AppendEntriesRequest) extras {
	field := *extrasField(req)
	if len(field) < extrasHeadBytes || field[0] != 0 {
		return extras{}
	}
	return extras{time.Duration(binary.BigEndian.Uint64(field[1:])), field[extrasHeadBytes:]}
}

// addTo replaces the extras of an append.
func (x extras) addTo(req *raft.AppendEntriesRequest) {
	field := make([]byte, 1, extrasHeadBytes+len(x.previous))
	field = binary.BigEndian.AppendUint64(field, uint64(x.timeout))
	*extrasField(req) = append(field, x.previous...)
}
