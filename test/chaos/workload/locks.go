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

func (w locks) finalReads() (keys, prefixes []string) { return w.keys(lockCount), nil }

func (w locks) newAction(c *client) func() {
	return func() {
		key := w.key(c.rng.IntN(lockCount))
		acquire := history.Op{Key: key, Kind: history.CAS, Value: c.newValue()}
		path := "/kv/" + key + "?ttl=" + checker.LockTTL.String()
		resp, err := c.sendUntilDecided(&acquire, c.writeTarget, http.MethodPut, path, "If-None-Match", "*")
		if c.recordWrite(acquire, resp, err).Result == history.Failed {
			c.waitForChange(key, resp.ETag)
		}
	}
}

// waitForChange briefly long-polls for a lock to expire and records the result as a read.
func (c *client) waitForChange(key, etag string) {
	o := history.Op{Key: key, Kind: history.Read, Result: history.OK}
	resp, err := c.send(&o, c.home, http.MethodGet, "/kv/"+key+"?wait=20ms", "If-None-Match", etag)
	switch {
	case err == nil && (resp.OK() || resp.Status == http.StatusNotModified):
		o.ETag = resp.ETag
	case err == nil && resp.Code() == "key_not_found":
	default:
		c.recordFailure(o, resp, err)
		return
	}
	c.record(o)
}
