package client

import (
	"hash/maphash"
	"sync/atomic"

	"github.com/dengine/dengine/internal/protocol/kvbinary"
)

var largeKeySeed = maphash.MakeSeed()

// largeKeys remembers some of the keys whose values a batch would omit, so that reading them again
// does not take two round trips. It holds their hashes, and a key may replace another.
type largeKeys [512]atomic.Uint64

func (l *largeKeys) slot(key string) (slot *atomic.Uint64, hash uint64) {
	hash = maphash.String(largeKeySeed, key)
	return &l[hash%uint64(len(l))], hash
}

func (l *largeKeys) contains(key string) bool {
	slot, hash := l.slot(key)
	return slot.Load() == hash
}

// record notes the size of an item that has been read.
func (l *largeKeys) record(it Item) {
	slot, hash := l.slot(it.Key)
	if len(it.Value) > kvbinary.MaxPartialValue {
		slot.Store(hash)
	} else if slot.Load() == hash {
		slot.Store(0)
	}
}
