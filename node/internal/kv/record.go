package kv

import (
	"math/bits"
	"unsafe"
)

// record is a key with its item, in one piece of memory: the length of the key, the key, the length
// of the value, the value, the revision, 0 and the deadline if there is one, and the number of
// writes, which is never 0. This is also the encoding in snapshots, so writing and reading a
// snapshot copies whole records. One piece takes less memory, and less time of the garbage
// collector, than a key and a value apart. A record is a string because it must never change.
type record string

// newRecord returns the record of a key. It copies the key and the value.
func newRecord(key []byte, it Item) record {
	// The exact length matters, because the record keeps all of its array in memory.
	length := numberLen(uint64(len(key))) + len(key) +
		numberLen(uint64(len(it.Value))) + len(it.Value) +
		numberLen(it.Rev) + numberLen(it.Writes)
	if it.Deadline != 0 {
		length += 1 + numberLen(it.Deadline)
	}
	b := appendBytes(make([]byte, 0, length), key)
	b = appendBytes(b, it.Value)
	b = appendNumbers(b, it.Rev)
	if it.Deadline != 0 {
		b = appendNumbers(b, 0, it.Deadline)
	}
	b = appendNumbers(b, it.Writes)
	return record(stringOf(b)) // nothing changes b afterwards
}

// keyRecord returns a record of which only the key matters.
func keyRecord(key []byte) record { return newRecord(key, Item{Writes: 1}) }

// numberLen returns the length of an encoded number.
func numberLen(n uint64) int { return max(1, (bits.Len64(n)+6)/7) }

func (r record) key() string {
	if n := r[0]; n < 0x80 { // the usual case: the length has one byte
		return string(r[1 : 1+n])
	}
	n, rest := r.number()
	return string(rest[:n])
}

// item returns the item of the record. The value is memory of the record itself.
func (r record) item() Item {
	keyLen, rest := r.number()
	valueLen, rest := rest[keyLen:].number()
	it := Item{Value: unsafe.Slice(unsafe.StringData(string(rest)), valueLen)}
	it.Rev, rest = rest[valueLen:].number()
	if rest[0] == 0 {
		it.Deadline, rest = rest[1:].number()
	}
	it.Writes, _ = rest.number()
	return it
}

// number decodes the number at the beginning of r, and returns what follows it. Unlike reader, it
// checks nothing, because the record is valid.
func (r record) number() (n uint64, rest record) {
	for i := 0; ; i++ {
		n |= uint64(r[i]&0x7f) << (7 * i)
		if r[i] < 0x80 {
			return n, r[i+1:]
		}
	}
}

// record decodes a record. The result refers to the memory of r.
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
