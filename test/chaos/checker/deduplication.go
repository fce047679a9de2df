package checker

import (
	"fmt"
	"strings"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// Lifetimes of the deduplication ids with which writes are repeated. Keys live longer than a client needs to learn the
// outcome of a write.
const (
	SessionLife = 3 * time.Second
	KeyLife     = 20 * time.Second
)

// Kinds of deduplication ids. They are part of the names of the keys that are written with them.
const UnderKey, InSession = "key-", "session-"

// Deduplication checks writes that are repeated at once, and again after their deduplication id has expired. Each such
// write has a key of its own, whose number of writes shows the executions.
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

// checkRepeats checks a write and its repeats, in order. It returns a violation or "", and how often the write may have
// been executed. The cluster's clock runs no faster than the clients', so a deduplication id lives at least for its
// lifetime after the write was sent, or after the last use of a session. A write in an expired session is never
// executed. An expired key counts as a new one.
func checkRepeats(h history.History) (executed int, what string) {
	session, life := strings.Contains(h[0].Key, "-"+InSession), KeyLife
	if session {
		life = SessionLife
	}
	first, used := h[0], h[0].Call
	if executed = 1; first.Result == history.OK && first.Writes != 1 {
		return executed, fmt.Sprintf("client %d at %s: the response to the first write of the key says that it was write %d", first.Client, first.At, first.Writes)
	}
	for _, o := range h[1:] {
		late := o.Return >= used+life
		switch {
		case o.Result == history.Unknown:
			if !session && late { // after the key has expired, a repeat may be a new write
				executed++
			}
		case o.Result == history.OK && o.Replayed && o.Tag == first.Tag && o.Writes == first.Writes:
			if session {
				used = o.Call
			}
		case late && session && o.Result == history.Failed:
		case late && !session && o.Result == history.OK && o.Writes > first.Writes && o.Writes <= uint64(executed)+1:
			// This is a new write. The response may be a replay, if the balancer had to repeat the request.
			executed++
			first, used = o, o.Call
		default:
			return executed, fmt.Sprintf("client %d at %s repeated the write %v after the last use, and got: %s, replayed %t, %s, write %d; the first response was %s, write %d",
				o.Client, o.At, o.Call-used, o.Result, o.Replayed, o.Tag, o.Writes, first.Tag, first.Writes)
		}
	}
	return executed, ""
}
