package kv

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"unsafe"
)

// A record holds a key and its item. Everything but the deadline is packed into a single immutable
// allocation, which saves memory and garbage collection time. Its layout is:
//
//	length of the rest (4 bytes), key length, key, revision, write count, value
//
// The deadline is separate so that changing it does not copy the value. Storing the length in the
// allocation keeps a record as small as a string.
type record struct {
	data     *byte
	deadline uint64
}

const (
	recordLengthBytes = 4
	// paddedFlag is the top bit of the length. It caches isPadded(value).
	paddedFlag = 1 << 31
	// largeValueBytes is the size from which clearing a record's memory costs more than a second allocation.
	largeValueBytes = 4 << 10
)

// newRecord encodes a key and its item as a record. The key and value are copied.
func newRecord(key []byte, it Item) record {
	// Allocate the exact size, because the record pins its whole backing array.
	length := uvarintLen(uint64(len(key))) + len(key) + uvarintLen(it.Rev) + uvarintLen(it.Writes) + len(it.Value)
	header := uint32(length)
	if isPadded(it.Value) {
		header |= paddedFlag
	}

	size := recordLengthBytes + length
	isLarge := len(it.Value) >= largeValueBytes
	if isLarge {
		size -= len(it.Value)
	}

	b := binary.LittleEndian.AppendUint32(make([]byte, 0, size), header)
	b = appendBytes(b, key)
	b = appendUvarints(b, it.Rev, it.Writes)
	if isLarge {
		b = bytes.Join([][]byte{b, it.Value}, nil) // unlike make, it does not clear the memory first
	} else {
		b = append(b, it.Value...)
	}
	return record{data: &b[0], deadline: it.Deadline}
}

// exists reports whether r is not the zero record, which stands for a missing key.
func (r record) exists() bool { return r.data != nil }

// keyRecord returns a record with a key but no value.
func keyRecord(key []byte) record { return newRecord(key, Item{}) }

// uvarintLen returns the encoded length of n.
func uvarintLen(n uint64) int { return max(1, (bits.Len64(n)+6)/7) }

func (r record) header() uint32 {
	return binary.LittleEndian.Uint32((*[recordLengthBytes]byte)(unsafe.Pointer(r.data))[:])
}

// packed returns the part of the allocation that follows the length.
func (r record) packed() []byte {
	return unsafe.Slice((*byte)(unsafe.Add(unsafe.Pointer(r.data), recordLengthBytes)), r.header()&^paddedFlag)
}

func (r record) key() string {
	n, rest := cutUvarint(r.packed())
	return unsafeString(rest[:n])
}

// item decodes the record's item. The returned value aliases the record.
func (r record) item() Item {
	it := Item{Deadline: r.deadline}
	keyLen, rest := cutUvarint(r.packed())
	it.Rev, rest = cutUvarint(rest[keyLen:])
	it.Writes, it.Value = cutUvarint(rest)
	return it
}

// cutUvarint decodes the number at the start of b and returns the remaining bytes. Unlike reader, it
// assumes that its input is valid.
func cutUvarint(b []byte) (n uint64, rest []byte) {
	for i := 0; ; i++ {
		n |= uint64(b[i]&0x7f) << (7 * i)
		if b[i] < 0x80 {
			return n, b[i+1:]
		}
	}
}

// appendTo appends the record as it appears in a snapshot:
//
//	key length, key, value length, value, revision, [0, deadline], write count
//
// The write count is never zero, so a zero in its place signals a deadline.
func (r record) appendTo(b []byte) []byte {
	it := r.item()
	b = appendBytes(b, r.key())
	b = appendBytes(b, it.Value)
	b = appendUvarints(b, it.Rev)
	if it.Deadline != 0 {
		b = appendUvarints(b, 0, it.Deadline)
	}
	return appendUvarints(b, it.Writes)
}

// item consumes the output of record.appendTo. The results alias the reader's buffer.
func (r *reader) item() (key []byte, it Item) {
	key = r.bytes()
	it.Value = r.bytes()
	it.Rev = r.uvarint()
	it.Writes = r.uvarint()

	hasDeadline := it.Writes == 0
	if hasDeadline {
		it.Deadline = r.uvarint()
		it.Writes = r.uvarint()
		if it.Deadline == 0 || it.Writes == 0 {
			r.fail()
		}
	}
	return key, it
}
