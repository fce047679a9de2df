package checker

import (
	"fmt"
	"strings"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// LockTTL is the TTL that Locks assumes for every lock.
const LockTTL = time.Second

// Locks checks keys that are created with a TTL and never deleted. The TTL is measured from when
// the holder sent its request. Until it expires, no other client may acquire the lock or find it
// missing. No client may see a previous holder's token.
func Locks(h history.History) *Finding {
	seen := h.Filter(func(o history.Op) bool { return o.Result == history.OK })
	return checkEachKey(seen, func(h history.History) string {
		for _, acquire := range h.Filter(history.Op.IsWrite) {
			for _, o := range h {
				startedAfter := o.Call > acquire.Return
				newerHolder := token(o) > token(acquire)
				released := newerHolder || (startedAfter && o.ETag == "")

				switch {
				case released && o.Return < acquire.Call+LockTTL:
					return fmt.Sprintf("the lock with token %d expired after only %v, as seen by %s",
						token(acquire), o.Return-acquire.Call, o)
				case startedAfter && o.ETag != "" && token(o) < token(acquire):
					return fmt.Sprintf("token %d was seen after token %d was issued: %s", token(o), token(acquire), o)
				}
			}
		}
		return ""
	})
}

// token returns the fencing token (the revision in o's ETag), or 0 if there is no ETag.
func token(o history.Op) int { return history.Number(strings.Trim(o.ETag, `"`)) }
