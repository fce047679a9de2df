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

// deduplication is a workload of writes that are repeated: at once, when each must get its first response again, and
// after their deduplication id has expired. Clients open sessions at the nodes, because the balancer does not forward
// sessions of clients.
type deduplication struct{ keyspace }

const (
	mostHeld    = 8 // limit of unexpired deduplication ids of each kind for a client
	repeatAfter = 2 // a write is repeated after this number of lifetimes
)

// held is an acknowledged write that will be repeated.
type held struct {
	op      history.Op
	headers []string
	life    time.Duration
	due     time.Duration
}

// holder is a client's part in the workload.
type holder struct {
	*client
	w    deduplication
	held []held
}

func (w deduplication) last() (keys, prefixes []string) { return nil, []string{w.prefix} }

func (w deduplication) join(c *client) func() { return (&holder{client: c, w: w}).act }

// act repeats a write that is due, or starts with a new deduplication id.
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

// holds returns the number of writes of a kind that will be repeated.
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
		return // followers, which are most nodes, reject sessions
	}
	c.first(checker.InSession, c.newValue(), checker.SessionLife, "Dengine-Session", opened.Session, "Dengine-Sequence", "1")
}

// first sends a write. If the write is acknowledged, first repeats it at once, and keeps it for a later repeat unless
// there are enough.
func (c *holder) first(kind, value string, life time.Duration, headers ...string) {
	o := c.write(history.Op{Key: c.w.prefix + kind + value, Kind: history.Put, Value: value}, headers...)
	h := held{o, headers, life, c.Now() + repeatAfter*life}
	if o.Result == history.OK && c.repeat(h) && c.holds(life) < mostHeld {
		c.held = append(c.held, h)
	}
}

// repeat sends the write again, to one node after the other until one accepts it, and records the result. It returns
// false if all nodes reject it.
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
