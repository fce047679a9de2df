package workload

import (
	"net/http"

	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/history"
)

// locks is a workload of keys with a TTL, which clients create if they are absent. No holder releases
// its lock, so each one expires. The other clients wait for that.
type locks struct{ keyspace }

const lockCount = 8

func (w locks) last() (keys, prefixes []string) { return w.keys(lockCount), nil }

func (w locks) join(c *client) func() {
	return func() {
		key := w.key(c.random.IntN(lockCount))
		take := history.Op{Key: key, Kind: history.CAS, Value: c.newValue()}
		a, err := c.sendUntilDecided(&take, c.writesAt, http.MethodPut, "/kv/"+key+"?ttl="+checker.LockTTL.String(), "If-None-Match", "*")
		if c.ended(take, a, err).Result == history.Failed {
			c.awaitChange(key, a.ETag)
		}
	}
}

// awaitChange waits a moment for the end of a lock, and records what the read has seen.
func (c *client) awaitChange(key, known string) {
	o := history.Op{Key: key, Kind: history.Read, Result: history.OK}
	a, err := c.send(&o, c.here, http.MethodGet, "/kv/"+key+"?wait=20ms", "If-None-Match", known)
	switch {
	case err == nil && (a.OK() || a.Status == http.StatusNotModified):
		o.Tag = a.ETag
	case err == nil && a.Code() == "key_not_found":
	default:
		c.fail(o, a, err)
		return
	}
	c.note(o)
}
