package workload

import (
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/history"
)

// The deduplication workload retries acknowledged writes. An immediate retry must return the
// original response. Another retry follows after the session or idempotency key has expired.
// Sessions are opened directly on the nodes because the balancer does not forward client sessions.
type deduplication struct{ keyspace }

const (
	maxPendingRetries = 8 // per client, counting sessions and idempotency keys separately
	retryAfterTTLs    = 2 // delay before the late retry, as a multiple of the TTL
)

// A pendingRetry is an acknowledged write that will be retried later.
type pendingRetry struct {
	op      history.Op
	headers []string
	ttl     time.Duration
	due     time.Duration
}

// dedupClient holds one client's state for the deduplication workload.
type dedupClient struct {
	*client
	w       deduplication
	pending []pendingRetry
}

func (w deduplication) finalReads() (keys, prefixes []string) { return nil, []string{w.prefix} }

func (w deduplication) newAction(c *client) func() { return (&dedupClient{client: c, w: w}).act }

// act sends a retry if one is due. Otherwise it sends a new write with a fresh session or
// idempotency key.
func (c *dedupClient) act() {
	due := slices.IndexFunc(c.pending, func(p pendingRetry) bool { return p.due <= c.Now() })
	switch {
	case due >= 0 && c.retry(c.pending[due]):
		c.pending = slices.Delete(c.pending, due, due+1)
	case due >= 0:
		c.pending[due].due = c.Now() + checker.SessionTTL/10
	case c.writeTarget.name != c.balancer.name && c.countPending(checker.SessionTTL) < maxPendingRetries:
		c.newSession()
	default:
		value := c.newValue()
		c.writeAndRetry(checker.KeyMarker, value, checker.IdempotencyKeyTTL, "Idempotency-Key", c.w.prefix+value)
	}
}

// countPending returns the number of pending retries with the given TTL.
func (c *dedupClient) countPending(ttl time.Duration) (n int) {
	for _, p := range c.pending {
		if p.ttl == ttl {
			n++
		}
	}
	return n
}

func (c *dedupClient) newSession() {
	resp, err := c.writeTarget.Do(http.MethodPost, "/dengine/session", nil, "Dengine-Session", "new")
	var opened struct{ Session string }
	if err != nil || !resp.OK() || json.Unmarshal(resp.Body, &opened) != nil {
		return // usually a follower, which cannot open sessions
	}
	c.writeAndRetry(checker.SessionMarker, c.newValue(), checker.SessionTTL,
		"Dengine-Session", opened.Session, "Dengine-Sequence", "1")
}

// writeAndRetry sends a write and, if it is acknowledged, retries it immediately. It also schedules
// a later retry unless too many are already pending.
func (c *dedupClient) writeAndRetry(kind, value string, ttl time.Duration, headers ...string) {
	o := c.write(history.Op{Key: c.w.prefix + kind + value, Kind: history.Put, Value: value}, headers...)
	p := pendingRetry{o, headers, ttl, c.Now() + retryAfterTTLs*ttl}
	if o.Result == history.OK && c.retry(p) && c.countPending(ttl) < maxPendingRetries {
		c.pending = append(c.pending, p)
	}
}

// retry resends a write to each node in turn until one accepts it, and records the result. It
// returns false if they all reject it.
func (c *dedupClient) retry(p pendingRetry) bool {
	for _, target := range append([]*endpoint{c.writeTarget}, c.nodes...) {
		o := p.op
		o.Kind, o.Result = history.Retry, history.OK
		resp, err := c.send(&o, target, http.MethodPut, "/kv/"+o.Key, p.headers...)
		o.ETag, o.Writes, o.Replayed = resp.ETag, resp.Writes, resp.Replayed

		switch outcome := noretry.Classify(resp, err); {
		case outcome == noretry.Acked:
		case err == nil && resp.Code() == "session_unknown":
			o.Result = history.Failed
		case outcome == noretry.NotApplied:
			continue
		default:
			o.Result, o.Return = history.Unknown, history.Never
			c.recordFailure(o, resp, err)
		}

		c.record(o)
		return true
	}
	return false
}
