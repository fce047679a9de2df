package raftlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/raft"
)

// This file reads and writes the journal's records. docs/internals/state.md describes their format.

// journalFileName is the ring's file name within the data directory.
const journalFileName = datadir.JournalFile

// journalBytes is the size of the ring's file.
const journalBytes = 2 << 20

const (
	// blockBytes is the alignment of records. It is the largest sector size of common disks.
	blockBytes = 4 << 10

	// Offsets within a record. The checksum covers everything from the length to the last entry.
	checksumOffset = epochBytes
	lengthOffset   = checksumOffset + 4
	indexOffset    = lengthOffset + 4
	entriesOffset  = indexOffset + 8

	// entryDataOffset is where the data starts within an entry.
	entryDataOffset = 8 + 8 + 1 + 4
	// entryFixedBytes is the size of an entry in a record, without its data and extensions.
	entryFixedBytes = entryDataOffset + 4
)

// A placement says which kind of file holds a record. In a segment, the record's checksum leaves the
// data to the entries' own checksums, and the data is written without being copied first.
type placement int

const (
	inRing placement = iota
	inSegment
)

func roundUpToBlock(n int64) int64 { return (n + blockBytes - 1) / blockBytes * blockBytes }

// entryBytes returns the space that an entry takes in a record.
func entryBytes(entry *raft.Log) int64 {
	return int64(entryFixedBytes + len(entry.Data) + len(entry.Extensions))
}

// recordBytes returns the space that a record of logs takes, whose checksums have been added.
func recordBytes(logs []*raft.Log) int64 {
	n := int64(entriesOffset)
	for _, entry := range logs {
		n += entryBytes(entry)
	}
	return roundUpToBlock(n)
}

// encodeRecord returns the padded record for logs, which must be consecutive, as pieces that refer to
// the entries and to b. It reuses buf for b. A record for the ring is a single piece.
func encodeRecord(buf []byte, e epoch, logs []*raft.Log, p placement) (b []byte, pieces [][]byte) {
	b = append(buf[:0], e[:]...)
	b = append(b, make([]byte, indexOffset-checksumOffset)...) // filled in below
	b = binary.LittleEndian.AppendUint64(b, logs[0].Index)

	var gaps []int // where each entry's data belongs in b, if it is left out
	size := int64(entriesOffset)
	for _, entry := range logs {
		var appendedAt int64
		if !entry.AppendedAt.IsZero() {
			appendedAt = entry.AppendedAt.UnixNano()
		}
		b = binary.LittleEndian.AppendUint64(b, entry.Term)
		b = binary.LittleEndian.AppendUint64(b, uint64(appendedAt))
		b = append(b, byte(entry.Type))
		b = binary.LittleEndian.AppendUint32(b, uint32(len(entry.Data)))
		if p == inSegment {
			gaps = append(gaps, len(b))
		} else {
			b = append(b, entry.Data...)
		}
		b = binary.LittleEndian.AppendUint32(b, uint32(len(entry.Extensions)))
		b = append(b, entry.Extensions...)
		size += entryBytes(entry)
	}

	binary.LittleEndian.PutUint32(b[lengthOffset:], uint32(size-indexOffset))
	binary.LittleEndian.PutUint32(b[checksumOffset:], crc32.Checksum(b[lengthOffset:], castagnoli))
	b = append(b, make([]byte, roundUpToBlock(size)-size)...)

	from := 0
	for i, to := range gaps {
		pieces = append(pieces, b[from:to], logs[i].Data)
		from = to
	}
	return b, append(pieces, b[from:])
}

// cutField splits b after a field that starts with its length. An empty field is returned as nil.
func cutField(b []byte) (field, rest []byte, ok bool) {
	if len(b) < 4 {
		return nil, nil, false
	}
	n, b := binary.LittleEndian.Uint32(b), b[4:]
	if uint64(n) > uint64(len(b)) {
		return nil, nil, false
	}
	if n == 0 {
		return nil, b, true
	}
	return b[:n:n], b[n:], true
}

// decodeRecord returns the entries of the record at the start of b, or nil unless there is an intact
// record with epoch e. The entries refer to b.
func decodeRecord(b []byte, e epoch, p placement) (logs []*raft.Log) {
	if len(b) < entriesOffset || !bytes.HasPrefix(b, e[:]) {
		return nil
	}
	body, _, ok := cutField(b[lengthOffset:])
	if !ok || len(body) < entriesOffset-indexOffset {
		return nil
	}

	sum := crc32.Checksum(b[lengthOffset:entriesOffset], castagnoli)
	index := binary.LittleEndian.Uint64(body)
	for rest := body[8:]; len(rest) > 0; index++ {
		entry := decodeEntry(rest, index)
		if entry == nil {
			return nil
		}

		n := entryBytes(entry)
		if p == inRing {
			sum = crc32.Update(sum, castagnoli, rest[:n])
		} else {
			if verifyChecksum(index, new(*entry), checksumTag) != nil {
				return nil
			}
			sum = crc32.Update(sum, castagnoli, rest[:entryDataOffset])
			sum = crc32.Update(sum, castagnoli, rest[entryDataOffset+len(entry.Data):n])
		}
		logs = append(logs, entry)
		rest = rest[n:]
	}

	if sum != binary.LittleEndian.Uint32(b[checksumOffset:]) {
		return nil
	}
	return logs
}

// decodeEntry returns the entry at the start of b, or nil if b ends within it.
func decodeEntry(b []byte, index uint64) *raft.Log {
	if len(b) < entryFixedBytes {
		return nil
	}
	entry := &raft.Log{Index: index, Term: binary.LittleEndian.Uint64(b), Type: raft.LogType(b[16])}
	if appendedAt := int64(binary.LittleEndian.Uint64(b[8:])); appendedAt != 0 {
		entry.AppendedAt = time.Unix(0, appendedAt).UTC()
	}

	var ok bool
	if entry.Data, b, ok = cutField(b[17:]); !ok {
		return nil
	}
	if entry.Extensions, _, ok = cutField(b); !ok {
		return nil
	}
	return entry
}

// openJournal opens the ring at path for writing, and creates it unless it is complete. It
// returns ENOSPC if that would leave less than reserve bytes free. The file is filled with zeros rather
// than just allocated, so that an append changes no metadata.
func openJournal(path string, reserve uint64) (*os.File, error) {
	if info, err := os.Stat(path); err != nil || info.Size() < journalBytes {
		if disk.Free(filepath.Dir(path)) < reserve+journalBytes {
			return nil, syscall.ENOSPC
		}
		if err := disk.Replace(path, make([]byte, journalBytes)); err != nil {
			return nil, err
		}
	}

	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	// Reading or creating the file has cached it in large units, which make every small write slower.
	if err := disk.DropCache(f, 0, 0); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
