package transport

import (
	"encoding/binary"
	"time"

	"github.com/hashicorp/raft"
)

// appendMeta is the metadata that a leader piggybacks on an append. raft does its own framing and
// has no field for this, so we reuse the deprecated Leader field. raft v1.7.3 only reads that field
// if the header has no address.
type appendMeta struct {
	timeout    time.Duration // leader timeout, or zero if not set; see leadertimeout.go
	prevDigest []byte        // optional digest of the preceding entry; see conflict.go
}

// metaHeaderSize is the number of bytes before the digest: a zero byte to distinguish the metadata
// from an address, followed by the timeout in nanoseconds.
const metaHeaderSize = 1 + 8

// metaField returns a pointer to the field of req that carries the metadata.
func metaField(req *raft.AppendEntriesRequest) *[]byte {
	return &req.Leader //nolint:staticcheck // the field is free because it is deprecated
}

// parseAppendMeta returns req's metadata, or the zero value if it has none.
func parseAppendMeta(req *raft.AppendEntriesRequest) appendMeta {
	field := *metaField(req)
	if len(field) < metaHeaderSize || field[0] != 0 {
		return appendMeta{}
	}
	return appendMeta{time.Duration(binary.BigEndian.Uint64(field[1:])), field[metaHeaderSize:]}
}

// attachTo stores m in req, replacing any existing metadata.
func (m appendMeta) attachTo(req *raft.AppendEntriesRequest) {
	field := make([]byte, 1, metaHeaderSize+len(m.prevDigest))
	field = binary.BigEndian.AppendUint64(field, uint64(m.timeout))
	*metaField(req) = append(field, m.prevDigest...)
}
