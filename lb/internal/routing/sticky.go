package routing

import (
	"cmp"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// Hash returns a hash of a key and the backend's id or address. All balancers return the same value,
// also after a restart, and when the backend's host name gets further addresses.
func (be *Backend) Hash(key string) uint64 {
	return xxhash.Sum64String(cmp.Or(be.ID, be.Pool.Addr) + " " + key)
}

// PickByCookie returns the backend whose Hash without a key is one of hashes. It returns nil if there
// is none, if the backend cannot serve reads, or if the request has tried it.
func (v *View) PickByCookie(hashes []uint64, tried []*Backend) *Backend {
	for _, n := range v.Nodes {
		if slices.Contains(hashes, n.Backend.Hash("")) && v.canServe(n) && n.Backend.rank(tried) < rankHung {
			return n.Backend
		}
	}
	return nil
}

// PickByAddress returns the reader with the highest Hash for a client, so that only the clients of
// a lost backend change theirs (rendezvous hashing). It returns nil if the request has tried all
// readers.
func (v *View) PickByAddress(client string, tried []*Backend) (best *Backend) {
	var highest uint64
	for _, i := range v.Readers {
		be := v.Nodes[i].Backend
		hash := be.Hash(client)
		if hash >= highest && be.rank(tried) < rankHung {
			best = be
			highest = hash
		}
	}
	return best
}
