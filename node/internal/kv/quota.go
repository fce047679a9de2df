package kv

// Quota bounds the memory that the state takes. It is part of the state, so every node refuses the
// same writes. The zero value bounds nothing. See "The quota" in DESIGN.md.
type Quota struct {
	MaxDataBytes uint64 // limit for Machine.DataBytes
	Memory       uint64 // the smallest memory limit among the voters, in bytes
}

// A node divides its memory limit by these numbers to get the limits of its parts.
const (
	// DataDivisor gives the default quota. The data can be in memory twice while a snapshot is
	// written or installed, and Go rounds the size of an allocation up by as much as a quarter.
	DataDivisor = 4
	// idempotencyDivisor gives the room for idempotency keys, if Limits.MaxKeyBytes is more.
	idempotencyDivisor = 16
)

// keyOverhead is the memory that a key takes in addition to its own bytes and its value, if its page is
// nearly empty. Without it, many short keys could take any amount of memory.
const keyOverhead = 128

// dataBytes returns how much a key and its value count for the quota.
func dataBytes(keyLen, valueLen int) int64 { return int64(keyLen + valueLen + keyOverhead) }

func (r record) dataBytes() int64 { return dataBytes(len(r.key()), len(r.item().Value)) }

// DataBytes returns the size of all keys and values, as the quota counts it.
func (m *Machine) DataBytes() uint64 { return uint64(m.keys.size()) }

// size counts a key with a TTL twice, because both trees have it.
func (s *keyspace) size() int64 { return s.items.bytes + s.due.bytes }

// Quota returns the current quota.
func (m *Machine) Quota() Quota { return m.quota }

// growth returns by how much a put or a delete changes the size of the data. old is the key's item.
func (c *Command) growth(old Item, found bool) (bytes int64) {
	if c.Op == OpPut {
		bytes += dataBytes(len(c.Key), len(c.Value))
	}
	if found {
		bytes -= dataBytes(len(c.Key), len(old.Value))
	}
	if c.TTL != 0 {
		bytes += dataBytes(deadlineBytes+len(c.Key), 0)
	}
	if old.Deadline != 0 {
		bytes -= dataBytes(deadlineBytes+len(c.Key), 0)
	}
	return bytes
}

// Keys with a TTL of at most maxReserveTTL may exceed the quota by reserveBytes. So a worker can still
// take the lock that it needs to delete a job. Changing these numbers requires a new format.
const (
	reserveBytes  = 64 << 10
	maxReserveTTL = 5 * 60 * 1e9
)

// shortLivedPart returns how much of a write's growth may go into the reserve.
func shortLivedPart(growth int64, ttl uint64) int64 {
	if ttl == 0 || ttl > maxReserveTTL {
		return 0
	}
	return max(0, growth)
}

// fitsQuota reports whether a command may change the size of the data from before to after.
// shortLived is the part of the growth that may go into the reserve. A command that adds nothing
// always fits, even if the data exceeds the quota.
func (m *Machine) fitsQuota(before, after, shortLived int64) bool {
	limit := m.quota.MaxDataBytes
	fits := func(size int64) bool { return size <= before || limit == 0 || uint64(size) <= limit }
	if fits(after) {
		return true
	}
	fitsReserve := uint64(after)-limit <= m.excess+reserveBytes
	return fitsReserve && fits(after-shortLived)
}

// bytesOverQuota returns by how much the data exceeds the quota, or 0.
func (m *Machine) bytesOverQuota() uint64 {
	limit := m.quota.MaxDataBytes
	if limit == 0 {
		return 0
	}
	return max(m.DataBytes(), limit) - limit
}
