package transport

import (
	"encoding/binary"
	"time"

	"github.com/hashicorp/raft"
)

// appendMeta is the metadata that a leader piggybacks on an append. raft does its own framing and
// has no field for this, so we reuse the deprecated Leader field. raft v1.7.3 only reads that field
// if the header has no address.
type extras struct {
	timeout  time.Duration // leader timeout, or zero if not set; see leadertimeout.go
	previous []byte        // optional digest of the preceding entry; see conflict.go
}

// metaHeaderSize is the number of bytes before the digest: a zero byte to distinguish the metadata
// from an address, followed by the timeout in nanoseconds.
const extrasHeadBytes = 1 + 8

// metaField returns a pointer to the field of req that carries the metadata.
func extrasField(req *raft.AppendEntriesRequest) *[]byte {
	//lint:ignore SA1019 the field is free because it is deprecated
	return &req.Leader
}

// parseAppendMeta returns req's metadata, or the zero value if it has none.
func extrasOf(req *raft.AppendEntriesRequest) extras {
	field := *extrasField(req)
	if len(field) < extrasHeadBytes || field[0] != 0 {
		return extras{}
	}
	return extras{time.Duration(binary.BigEndian.Uint64(field[1:])), field[extrasHeadBytes:]}
}

// attachTo stores m in req, replacing any existing metadata.
func (x extras) addTo(req *raft.AppendEntriesRequest) {
	field := make([]byte, 1, extrasHeadBytes+len(x.previous))
	field = binary.BigEndian.AppendUint64(field, uint64(x.timeout))
	*extrasField(req) = append(field, x.previous...)
}
