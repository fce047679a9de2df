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
	SessionLife = 3 * time.Second
	KeyLife     = 20 * time.Second
)

// KeyMarker and SessionMarker appear in a key's name to indicate whether it was written with an
// idempotency key or in a session.
const UnderKey, InSession = "key-", "session-"

// Deduplication checks writes that are retried immediately and again after their session or
// idempotency key has expired. Each write uses a unique key, so the key's write count tells us how
// many times it was applied.
func Deduplication(h history.History) *Finding {
	executed := map[string]int{}
	f := eachKey(h.Only(func(o history.Op) bool { return o.Kind != history.Scan }), func(h history.History) (what string) {
		executed[h[0].Key], what = checkRepeats(h)
		return what
	})
	if f != nil {
		return f
	}

	for _, o := range h {
		for _, it := range o.Items() {
			if most := executed[it.Key]; it.Writes > uint64(most) {
				return &Finding{Key: it.Key, What: fmt.Sprintf("the key was written %d times, want at most %d", it.Writes, most)}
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
func checkRepeats(h history.History) (executed int, what string) {
	session, life := strings.Contains(h[0].Key, "-"+InSession), KeyLife
	if session {
		life = SessionLife
	}

	first, used := h[0], h[0].Call
	if executed = 1; first.Result == history.OK && first.Writes != 1 {
		return executed, fmt.Sprintf("client %d at %s: the first write to the key returned a write count of %d, want 1",
			first.Client, first.At, first.Writes)
	}

	for _, o := range h[1:] {
		late := o.Return >= used+life
		switch {
		case o.Result == history.Unknown:
			if !session && late { // once the key has expired, a retry may be applied as a new write
				executed++
			}
		case o.Result == history.OK && o.Replayed && o.Tag == first.Tag && o.Writes == first.Writes:
			if session {
				used = o.Call
			}
		case late && session && o.Result == history.Failed:
		case late && !session && o.Result == history.OK && o.Writes > first.Writes && o.Writes <= uint64(executed)+1:
			// The retry was applied as a new write. The response can still be marked as replayed if
			// the balancer had to resend it.
			executed++
			first, used = o, o.Call
		default:
			return executed, fmt.Sprintf("client %d at %s retried the write %v after the last use and got %s "+
				"(replayed %t, ETag %s, write count %d); the first response had ETag %s, write count %d",
				o.Client, o.At, o.Call-used, o.Result, o.Replayed, o.Tag, o.Writes, first.Tag, first.Writes)
		}
	}
	return executed, ""
}
