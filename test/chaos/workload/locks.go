package workload

import (
	"net/http"

	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/history"
)

// The locks workload acquires locks by creating keys with a TTL. Locks are never released, so other
// clients have to wait for them to expire.
type locks struct{ keyspace }

const lockCount = 8

func (w locks) last() (keys, prefixes []string) { return w.keys(lockCount), nil }

func (w locks) join(c *client) func() {
	return func() {
		key := w.key(c.random.IntN(lockCount))
		take := history.Op{Key: key, Kind: history.CAS, Value: c.newValue()}
		path := "/kv/" + key + "?ttl=" + checker.LockTTL.String()
		a, err := c.sendUntilDecided(&take, c.writesAt, http.MethodPut, path, "If-None-Match", "*")
		if c.ended(take, a, err).Result == history.Failed {
			c.awaitChange(key, a.ETag)
		}
	}
}

// waitForChange briefly long-polls for a lock to expire and records the result as a read.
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
