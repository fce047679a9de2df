package workload

import (
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/load/noretry"
	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/history"
)

// The deduplication workload retries acknowledged writes. An immediate retry must return the
// original response, and a second one is sent after the session or idempotency key has expired.
// Sessions are opened directly on the nodes because the balancer does not forward client sessions.
type deduplication struct{ keyspace }

const (
	mostHeld    = 8 // per client, counting sessions and idempotency keys separately
	repeatAfter = 2 // delay before the late retry, as a multiple of the TTL
)

// A pendingRetry is an acknowledged write that will be retried later.
type held struct {
	op      history.Op
	headers []string
	life    time.Duration
	due     time.Duration
}

// dedupClient holds one client's state for the deduplication workload.
type holder struct {
	*client
	w    deduplication
	held []held
}

func (w deduplication) last() (keys, prefixes []string) { return nil, []string{w.prefix} }

func (w deduplication) join(c *client) func() { return (&holder{client: c, w: w}).act }

// act sends a retry if one is due. Otherwise it sends a new write with a fresh session or
// idempotency key.
func (c *holder) act() {
	due := slices.IndexFunc(c.held, func(h held) bool { return h.due <= c.Now() })
	switch {
	case due >= 0 && c.repeat(c.held[due]):
		c.held = slices.Delete(c.held, due, due+1)
	case due >= 0:
		c.held[due].due = c.Now() + checker.SessionLife/10
	case c.writesAt.name != c.front.name && c.holds(checker.SessionLife) < mostHeld:
		c.newSession()
	default:
		value := c.newValue()
		c.first(checker.UnderKey, value, checker.KeyLife, "Idempotency-Key", c.w.prefix+value)
	}
}

// countPending returns the number of pending retries with the given TTL.
func (c *holder) holds(life time.Duration) (n int) {
	for _, h := range c.held {
		if h.life == life {
			n++
		}
	}
	return n
}

func (c *holder) newSession() {
	a, err := c.writesAt.Do(http.MethodPost, "/dengine/session", nil, "Dengine-Session", "new")
	var opened struct{ Session string }
	if err != nil || !a.OK() || json.Unmarshal(a.Body, &opened) != nil {
		return // usually a follower, which cannot open sessions
	}
	c.first(checker.InSession, c.newValue(), checker.SessionLife,
		"Dengine-Session", opened.Session, "Dengine-Sequence", "1")
}

// writeAndRetry sends a write and, if it is acknowledged, retries it immediately. It also schedules
// a later retry unless too many are already pending.
func (c *holder) first(kind, value string, life time.Duration, headers ...string) {
	o := c.write(history.Op{Key: c.w.prefix + kind + value, Kind: history.Put, Value: value}, headers...)
	h := held{o, headers, life, c.Now() + repeatAfter*life}
	if o.Result == history.OK && c.repeat(h) && c.holds(life) < mostHeld {
		c.held = append(c.held, h)
	}
}

// retry resends a write to each node in turn until one accepts it, and records the result. It
// returns false if they all reject it.
func (c *holder) repeat(h held) bool {
	for _, at := range append([]*place{c.writesAt}, c.nodes...) {
		o := h.op
		o.Kind, o.Result = history.Repeat, history.OK
		a, err := c.send(&o, at, http.MethodPut, "/kv/"+o.Key, h.headers...)
		o.Tag, o.Writes, o.Replayed = a.ETag, a.Writes, a.Replayed

		switch outcome := noretry.OutcomeOf(a, err); {
		case outcome == noretry.Acked:
		case err == nil && a.Code() == "session_unknown":
			o.Result = history.Failed
		case outcome == noretry.NotApplied:
			continue
		default:
			o.Result, o.Return = history.Unknown, history.Never
			c.fail(o, a, err)
		}

		c.note(o)
		return true
	}
	return false
}
