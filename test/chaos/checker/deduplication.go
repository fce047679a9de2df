package checker

import (
	"fmt"
	"strings"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// How long the nodes remember sessions and idempotency keys. The key TTL is longer than a client
// needs to learn the outcome of a write.
const (
	SessionTTL        = 3 * time.Second
	IdempotencyKeyTTL = 20 * time.Second
)

// KeyMarker and SessionMarker appear in a key's name to indicate whether it was written with an
// idempotency key or in a session.
const KeyMarker, SessionMarker = "key-", "session-"

// Deduplication checks writes that are retried immediately and again after their session or
// idempotency key has expired. Each write uses a unique key, so the key's write count tells us how
// many times it was applied.
func Deduplication(h history.History) *Finding {
	executions := map[string]int{}
	f := checkEachKey(h.Filter(func(o history.Op) bool { return o.Kind != history.Scan }), func(h history.History) (violation string) {
		executions[h[0].Key], violation = checkRetries(h)
		return violation
	})
	if f != nil {
		return f
	}

	for _, o := range h {
		for _, it := range o.Items() {
			if limit := executions[it.Key]; it.Writes > uint64(limit) {
				return &Finding{Key: it.Key, Description: fmt.Sprintf("the key was written %d times, want at most %d", it.Writes, limit)}
			}
		}
	}
	return nil
}

// checkRetries checks a write followed by its retries. It returns the maximum number of times the
// write may have been applied, and a violation if there is one.
//
// The cluster's clock never runs faster than the clients', so an idempotency key is valid for at
// least its TTL after the write was sent, and a session for at least its TTL after it was last
// used. A write in an expired session is never applied, whereas an expired idempotency key is
// treated as new.
func checkRetries(h history.History) (executions int, violation string) {
	inSession, ttl := strings.Contains(h[0].Key, "-"+SessionMarker), IdempotencyKeyTTL
	if inSession {
		ttl = SessionTTL
	}

	first, lastUsed := h[0], h[0].Call
	if executions = 1; first.Result == history.OK && first.Writes != 1 {
		return executions, fmt.Sprintf("client %d at %s: the first write to the key returned a write count of %d, want 1",
			first.Client, first.Target, first.Writes)
	}

	for _, o := range h[1:] {
		mayHaveExpired := o.Return >= lastUsed+ttl
		switch {
		case o.Result == history.Unknown:
			if !inSession && mayHaveExpired { // once the key has expired, a retry may be applied as a new write
				executions++
			}
		case o.Result == history.OK && o.Replayed && o.ETag == first.ETag && o.Writes == first.Writes:
			if inSession {
				lastUsed = o.Call
			}
		case mayHaveExpired && inSession && o.Result == history.Failed:
		case mayHaveExpired && !inSession && o.Result == history.OK && o.Writes > first.Writes && o.Writes <= uint64(executions)+1:
			// The retry was applied as a new write. The response can still be marked as replayed if
			// the balancer had to resend it.
			executions++
			first, lastUsed = o, o.Call
		default:
			return executions, fmt.Sprintf("client %d at %s retried the write %v after the last use and got %s "+
				"(replayed %t, ETag %s, write count %d); the first response had ETag %s, write count %d",
				o.Client, o.Target, o.Call-lastUsed, o.Result, o.Replayed, o.ETag, o.Writes, first.ETag, first.Writes)
		}
	}
	return executions, ""
}
