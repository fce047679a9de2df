package raftlog

import (
	"encoding/binary"
	"errors"
	"hash/crc32"

	"github.com/hashicorp/raft"
)

// Each entry's checksum is appended to its Extensions as a tag followed by a little-endian
// CRC-32C. GetLog strips it again, so raft and other nodes never see it.
const (
	checksumTag   = 1
	referenceTag  = 2 // replaces checksumTag in a row that holds a reference instead of the data
	checksumBytes = 5
)

// castagnoli is the table for CRC-32C (RFC 3720), which is hardware-accelerated.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var errChecksum = errors.New("checksum mismatch")

// entryChecksum computes the checksum of an entry. It covers every field except AppendedAt, which
// raft does not depend on.
func entryChecksum(entry *raft.Log, extensions []byte) uint32 {
	var header [25]byte
	binary.LittleEndian.PutUint64(header[:], entry.Index)
	binary.LittleEndian.PutUint64(header[8:], entry.Term)
	header[16] = byte(entry.Type)
	binary.LittleEndian.PutUint64(header[17:], uint64(len(entry.Data)))

	sum := crc32.Update(0, castagnoli, header[:])
	sum = crc32.Update(sum, castagnoli, entry.Data)
	return crc32.Update(sum, castagnoli, extensions)
}

// withChecksum returns a copy of the entry's Extensions with the checksum appended.
func withChecksum(entry *raft.Log) []byte {
	b := make([]byte, 0, len(entry.Extensions)+checksumBytes)
	b = append(b, entry.Extensions...)
	b = append(b, checksumTag)
	return binary.LittleEndian.AppendUint32(b, entryChecksum(entry, entry.Extensions))
}

// verifyChecksum checks that entry is intact and has the expected index and tag, and then strips
// its checksum.
func verifyChecksum(index uint64, entry *raft.Log, tag byte) error {
	n := len(entry.Extensions) - checksumBytes
	if n < 0 || entry.Extensions[n] != tag {
		return errors.New("checksum is missing")
	}

	extensions := entry.Extensions[:n]
	sum := binary.LittleEndian.Uint32(entry.Extensions[n+1:])
	if entry.Index != index || sum != entryChecksum(entry, extensions) {
		return errChecksum
	}

	entry.Extensions = extensions
	if n == 0 {
		entry.Extensions = nil
	}
	return nil
}
