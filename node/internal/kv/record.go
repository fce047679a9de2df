package kv

import (
	"math/bits"
	"unsafe"
)

// A record packs a key and its item into a single allocation, which saves memory and garbage
// collection time. It is a string so that it cannot be modified. The layout is:
//
//	key length, key, value length, value, revision, [0, deadline], write count
//
// The write count is never zero, so a zero in its place signals a deadline. Snapshots use the same
// encoding, which lets them copy records verbatim.
type record string

// newRecord encodes a key and its item as a record. The key and value are copied.
func newRecord(key []byte, it Item) record {
	// Allocate the exact size, because the record pins its whole backing array.
	length := uvarintLen(uint64(len(key))) + len(key) +
		uvarintLen(uint64(len(it.Value))) + len(it.Value) +
		uvarintLen(it.Rev) + uvarintLen(it.Writes)
	if it.Deadline != 0 {
		length += 1 + uvarintLen(it.Deadline)
	}

	b := appendBytes(make([]byte, 0, length), key)
	b = appendBytes(b, it.Value)
	b = appendUvarints(b, it.Rev)
	if it.Deadline != 0 {
		b = appendUvarints(b, 0, it.Deadline)
	}
	b = appendUvarints(b, it.Writes)
	return record(unsafeString(b)) // safe because b is never modified again
}

// keyRecord returns a record with a key but no value.
func keyRecord(key []byte) record { return newRecord(key, Item{Writes: 1}) }

// uvarintLen returns the encoded length of n.
func uvarintLen(n uint64) int { return max(1, (bits.Len64(n)+6)/7) }

func (r record) key() string {
	if n := r[0]; n < 0x80 { // fast path for a single-byte length
		return string(r[1 : 1+n])
	}
	n, rest := r.uvarint()
	return string(rest[:n])
}

// item decodes the record's item. The returned value aliases the record.
func (r record) item() Item {
	keyLen, rest := r.uvarint()
	valueLen, rest := rest[keyLen:].uvarint()
	it := Item{Value: unsafe.Slice(unsafe.StringData(string(rest)), valueLen)}
	it.Rev, rest = rest[valueLen:].uvarint()
	if rest[0] == 0 {
		it.Deadline, rest = rest[1:].uvarint()
	}
	it.Writes, _ = rest.uvarint()
	return it
}

// uvarint decodes the number at the start of r and returns the remaining bytes. Unlike reader, it
// assumes that its input is valid.
func (r record) uvarint() (n uint64, rest record) {
	for i := 0; ; i++ {
		n |= uint64(r[i]&0x7f) << (7 * i)
		if r[i] < 0x80 {
			return n, r[i+1:]
		}
	}
}

// record consumes and returns an encoded record. The result aliases the reader's buffer.
func (r *reader) record() []byte {
	all := r.b
	r.bytes()   // key
	r.bytes()   // value
	r.uvarint() // revision

	hasDeadline := r.uvarint() == 0
	if hasDeadline {
		deadline := r.uvarint()
		writes := r.uvarint()
		if deadline == 0 || writes == 0 {
			r.fail()
		}
	}
	return all[:len(all)-len(r.b)]
}
