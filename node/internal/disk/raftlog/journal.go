package raftlog

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/raft"
)

// This file reads and writes the journal's records. docs/internals/state.md describes their format.

// journalFileName is the journal's file name within the data directory.
const journalFileName = datadir.JournalFile

// journalBytes is the size of the journal's file.
const journalBytes = 2 << 20

const (
	// blockBytes is the alignment of records. It is the largest sector size of common disks.
	blockBytes = 4 << 10

	// Offsets within a record. The checksum covers everything from the length to the last entry.
	checksumOffset = epochBytes
	lengthOffset   = checksumOffset + 4
	indexOffset    = lengthOffset + 4
	entriesOffset  = indexOffset + 8

	// entryFixedBytes is the size of an entry in a record, without its data and extensions.
	entryFixedBytes = 8 + 8 + 1 + 4 + 4
)

// recordBytes returns the space that a record of logs takes, whose checksums have been added.
func recordBytes(logs []*raft.Log) int64 {
	n := int64(entriesOffset)
	for _, entry := range logs {
		n += int64(entryFixedBytes + len(entry.Data) + len(entry.Extensions))
	}
	return (n + blockBytes - 1) / blockBytes * blockBytes
}

// encodeRecord returns the padded record for logs, which must be consecutive. It reuses buf.
func encodeRecord(buf []byte, e epoch, logs []*raft.Log) []byte {
	b := append(buf[:0], e[:]...)
	b = append(b, make([]byte, indexOffset-checksumOffset)...) // filled in below
	b = binary.LittleEndian.AppendUint64(b, logs[0].Index)
	for _, entry := range logs {
		var appendedAt int64
		if !entry.AppendedAt.IsZero() {
			appendedAt = entry.AppendedAt.UnixNano()
		}
		b = binary.LittleEndian.AppendUint64(b, entry.Term)
		b = binary.LittleEndian.AppendUint64(b, uint64(appendedAt))
		b = append(b, byte(entry.Type))
		b = appendField(b, entry.Data)
		b = appendField(b, entry.Extensions)
	}

	binary.LittleEndian.PutUint32(b[lengthOffset:], uint32(len(b)-indexOffset))
	binary.LittleEndian.PutUint32(b[checksumOffset:], crc32.Checksum(b[lengthOffset:], castagnoli))
	return append(b, make([]byte, (blockBytes-len(b)%blockBytes)%blockBytes)...)
}

func appendField(b, field []byte) []byte {
	return append(binary.LittleEndian.AppendUint32(b, uint32(len(field))), field...)
}

// cutField splits b after a field that appendField wrote. An empty field is returned as nil.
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
func decodeRecord(b []byte, e epoch) (logs []*raft.Log) {
	if len(b) < entriesOffset || !bytes.HasPrefix(b, e[:]) {
		return nil
	}
	body, _, ok := cutField(b[lengthOffset:])
	if !ok || len(body) < entriesOffset-indexOffset {
		return nil
	}
	if crc32.Checksum(b[lengthOffset:indexOffset+len(body)], castagnoli) != binary.LittleEndian.Uint32(b[checksumOffset:]) {
		return nil
	}

	index := binary.LittleEndian.Uint64(body)
	for rest := body[8:]; len(rest) > 0; index++ {
		if len(rest) < entryFixedBytes {
			return nil
		}
		entry := &raft.Log{Index: index, Term: binary.LittleEndian.Uint64(rest), Type: raft.LogType(rest[16])}
		if appendedAt := int64(binary.LittleEndian.Uint64(rest[8:])); appendedAt != 0 {
			entry.AppendedAt = time.Unix(0, appendedAt).UTC()
		}
		if entry.Data, rest, ok = cutField(rest[17:]); !ok {
			return nil
		}
		if entry.Extensions, rest, ok = cutField(rest); !ok {
			return nil
		}
		logs = append(logs, entry)
	}
	return logs
}

// replay returns the entries after index last in the journal's records with epoch e. It returns an
// error unless they follow that index without a gap.
func replay(journal []byte, e epoch, last uint64) (logs []*raft.Log, err error) {
	var records [][]*raft.Log
	for at := 0; at < len(journal); at += blockBytes {
		if record := decodeRecord(journal[at:], e); record != nil && record[0].Index > last {
			records = append(records, record)
		}
	}
	slices.SortFunc(records, func(a, b []*raft.Log) int { return cmp.Compare(a[0].Index, b[0].Index) })

	for _, record := range records {
		next := last + uint64(len(logs)) + 1
		if record[0].Index != next {
			return nil, fmt.Errorf("the log continues with entry %d instead of entry %d", record[0].Index, next)
		}
		logs = append(logs, record...)
	}
	return logs, nil
}

// readJournal returns what the disk holds of the journal at path. The page cache may hold more, if
// the node was killed before an fsync or the fsync failed.
func readJournal(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close() // nothing was written

	if err := f.Sync(); err != nil {
		return nil, err
	}
	if err := disk.DropCache(f, 0, 0); err != nil {
		return nil, err
	}

	b := make([]byte, journalBytes)
	if n, err := f.ReadAt(b, 0); errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("the file has %d bytes instead of %d", n, journalBytes)
	} else if err != nil {
		return nil, err
	}
	return b, nil
}

// openJournal opens the journal at path for writing, and creates it unless it is complete. It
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
