package checker

import (
	"fmt"
	"strings"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// LockTTL is the TTL of the keys that Locks checks.
const LockTTL = time.Second

// Locks checks keys that are created with a TTL, and never deleted. A holder counts its TTL from the
// moment when it sent its request. Until then, no other client may get the lock, or see that it is
// gone. No client may see an earlier holder's token.
func Locks(h history.History) *Finding {
	seen := h.Only(func(o history.Op) bool { return o.Result == history.OK })
	return eachKey(seen, func(h history.History) string {
		for _, take := range h.Only(history.Op.IsWrite) {
			for _, o := range h {
				isAfter := o.Call > take.Return
				isNewer := token(o) > token(take)
				isGone := isNewer || (isAfter && o.Tag == "")
				switch {
				case isGone && o.Return < take.Call+LockTTL:
					return fmt.Sprintf("the lock with token %d had ended after %v, by %s", token(take), o.Return-take.Call, o)
				case isAfter && o.Tag != "" && token(o) < token(take):
					return fmt.Sprintf("token %d came after token %d, by %s", token(o), token(take), o)
				}
			}
		}
		return ""
	})
}

// token returns the revision in the ETag of a response, or 0 if it has none.
func token(o history.Op) int { return history.Number(strings.Trim(o.Tag, `"`)) }
