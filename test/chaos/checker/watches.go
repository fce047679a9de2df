package checker

import (
	"fmt"
	"slices"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
)

// minSilence is how long a watch must have been silent before the balancer may end it. That is its
// hold_timeout, less some time for a watcher that was slow to read the last event.
const minSilence = 9 * time.Second

// Watches is like Mirrors, but also checks the copies of watchers, which must be in the order in which they
// were seen. Each copy counts as a scan that started when it was confirmed, so it must be a real state and no
// older than it claims. A watcher must never go back, and the balancer may only end a watch that no node
// could serve.
func Watches(h history.History, copies []history.Copy) *Finding {
	h = slices.Clip(h)
	type state struct{ steps, expired int }
	shown := map[int]state{}

	for _, c := range copies {
		finding := func(format string, args ...any) *Finding {
			who := fmt.Sprintf("client %d at %s, at %v: ", c.Watcher, c.Target, c.Seen)
			return &Finding{Key: c.Prefix, Description: who + fmt.Sprintf(format, args...)}
		}
		if c.Ended != "" {
			if c.Silence < minSilence {
				return finding("the watch ended only %v after its last event: %s", c.Silence, c.Ended)
			}
			continue
		}

		steps, expired, err := WheelState(c.Prefix, c.Values)
		switch before := shown[c.Watcher]; {
		case err != nil:
			return finding("%v", err)
		case steps < before.steps || expired < before.expired:
			return finding("went back from %d steps and %d expired leases to %d and %d", before.steps, before.expired, steps, expired)
		case c.Confirmed > c.Seen:
			return finding("the copy claims to be current as of %v, which is in the future", c.Confirmed)
		}
		shown[c.Watcher] = state{steps, expired}
		h = append(h, asScan(c))
	}
	return Mirrors(h)
}

func asScan(c history.Copy) history.Op {
	var page []history.Item
	for key, value := range c.Values {
		page = append(page, history.Item{Key: key, Value: value})
	}
	return history.Op{
		Client: c.Watcher, Target: c.Target, Key: c.Prefix, Kind: history.Scan, Result: history.OK,
		Call: c.Confirmed, Return: c.Seen, Pages: [][]history.Item{page},
	}
}
