package kv

// Quota limits the memory used by the state. It is replicated so that every node rejects the same
// writes. The zero value means no limit. See "The quota" in docs/internals/state.md.
type Quota struct {
	MaxDataBytes uint64 // limit on Machine.DataBytes; see fitsQuota for the exceptions
	Memory       uint64 // the smallest memory limit among the voters, in bytes
}

// A node's memory limit is divided by these constants to budget for each part of the state.
const (
	// DataDivisor determines the default quota. It leaves headroom because there can be two copies
	// of the data in memory while a snapshot is written or installed, and Go rounds allocations up
	// by as much as 25%.
	DataDivisor = 4
	// idempotencyDivisor determines the cap on Limits.MaxKeyBytes.
	idempotencyDivisor = 16
)

// keyOverhead is the extra memory used per key when pages are nearly empty. If we did not count it,
// many short keys could use far more memory than the quota.
const keyOverhead = 128

// dataBytes returns how much a key and its value count against the quota. A key that expires also
// pays for its entry in the deadline index.
func dataBytes(keyLen, valueLen int, expires bool) int64 {
	bytes := keyLen + valueLen + keyOverhead
	if expires {
		bytes += deadlineBytes + keyLen + keyOverhead
	}
	return int64(bytes)
}

func (r record) dataBytes() int64 {
	return dataBytes(len(r.key()), len(r.item().Value), r.deadline != 0)
}

// DataBytes returns the total size of all keys and values, as counted against the quota.
func (m *Machine) DataBytes() uint64 { return uint64(m.keys.size()) }

func (s *keyspace) size() int64 { return s.items.bytes }

// Quota returns the current quota.
func (m *Machine) Quota() Quota { return m.quota }

// growth returns the change in data size that a put or delete would cause. old is the key's current
// item.
func (c *Command) growth(old Item, found bool) (bytes int64) {
	if c.Op == OpPut {
		bytes += dataBytes(len(c.Key), len(c.Value), c.TTL != 0)
	}
	if found {
		bytes -= dataBytes(len(c.Key), len(old.Value), old.Deadline != 0)
	}
	return bytes
}

// Keys with a TTL of up to maxReserveTTL may exceed the quota by reserveBytes, so that a worker can
// still take the lock it needs to delete a job. Changing these values requires a new format.
const (
	reserveBytes  = 64 << 10
	maxReserveTTL = 5 * 60 * 1e9
)

// shortLivedPart returns how much of a write's growth is eligible for the reserve.
func shortLivedPart(growth int64, ttl uint64) int64 {
	if ttl == 0 || ttl > maxReserveTTL {
		return 0
	}
	return max(0, growth)
}

// fitsQuota reports whether a command may change the data size from before to after. shortLived is
// how much of the growth is eligible for the reserve. A command that does not grow the data is
// always allowed, even if the quota is already exceeded.
func (m *Machine) fitsQuota(before, after, shortLived int64) bool {
	limit := m.quota.MaxDataBytes
	fits := func(size int64) bool { return size <= before || limit == 0 || uint64(size) <= limit }
	if fits(after) {
		return true
	}

	fitsReserve := uint64(after)-limit <= m.excess+reserveBytes
	return fitsReserve && fits(after-shortLived)
}

// bytesOverQuota returns the amount by which the data exceeds the quota, if any.
func (m *Machine) bytesOverQuota() uint64 {
	limit := m.quota.MaxDataBytes
	if limit == 0 {
		return 0
	}
	return max(m.DataBytes(), limit) - limit
}
