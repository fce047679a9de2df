package proxy

import (
	"time"

	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/valyala/fasthttp"
)

// keyLifetime is how long after its first attempt a write can be replayed under its Idempotency-Key. Nodes
// remember a key for at least 20 s, and the rest allows for the replay to be delayed.
const keyLifetime = 15 * time.Second

// A keyScope describes where an idempotency key is recognised.
type keyScope struct {
	cluster string
	tokens  bool // keys belong to a token's name if the leader checks tokens, and otherwise to its secret
}

// leaderKeyScope returns the scope of the keys that view's leader stores.
func leaderKeyScope(view *routing.View) keyScope {
	return keyScope{cluster: view.Cluster, tokens: view.LeaderIndex >= 0 && view.Nodes[view.LeaderIndex].Tokens}
}

// A keyUse records that a write relies on its Idempotency-Key, because the balancer had no session to number
// it. It is zero for all other writes.
type keyUse struct {
	scope   keyScope
	expires time.Time
}

func (k *keyUse) isSet() bool { return !k.expires.IsZero() }

// expired reports whether it is too late for a replay. It checks the wall clock too, which keeps running
// while the host is suspended.
func (k *keyUse) expired(now time.Time) bool {
	return k.isSet() && (!now.Before(k.expires) || !now.Round(0).Before(k.expires))
}

// isStoredUnderKey reports whether a's response is one that the state machine stores under the write's key,
// so that every attempt has this result. That covers a success, a failed condition and an add to something
// other than a number.
func isStoredUnderKey(a retry.Attempt) bool {
	return a.Succeeded() || a.Status == fasthttp.StatusPreconditionFailed || a.Status == fasthttp.StatusConflict
}
