package powerloss

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/test/harness"
)

// clients writes small values to unique keys, and large values to a single key. The regular load
// generator is not suitable here because it only overwrites a few small counters. The state would
// never grow, and no append would span multiple disk pages.
type clients struct {
	byNode    map[node]*noretry.Client
	stop      context.CancelFunc // nil when no writers are running
	running   sync.WaitGroup
	largeKey  string // empty if there is no large value
	largeSize int

	mu             sync.Mutex
	lastSent       int                     // number of the most recent write
	outcomes       map[int]noretry.Outcome // known outcomes of small writes, by number
	acks           int
	lastLargeAcked int // number of the last acknowledged large write
}

func smallKey(n int) string   { return fmt.Sprint("short/", n) }
func smallValue(n int) string { return fmt.Sprint(n, strings.Repeat(".", n*n%7*(n%211))) }

// Sizes of large values.
const (
	journaledBytes = 28 << 10  // fills the journal's ring quickly
	mediumBytes    = 100 << 10 // goes to a segment
	largeBytes     = 1 << 20   // fills segments quickly
)

// largeValue returns almost size bytes: n followed by small 64-bit integers, which resemble the page
// IDs in a bbolt file.
func largeValue(n, size int) string {
	rng := rand.New(rand.NewPCG(uint64(n), 0))
	b := fmt.Appendf(make([]byte, 0, size), "%d %*s", n, n%8, "")
	for len(b) < size-8 {
		b = binary.LittleEndian.AppendUint64(b, 1+rng.Uint64N(3))
	}
	return string(b)
}

// writeTimeout is how long a client waits for a response before treating the outcome as unknown.
const writeTimeout = 20 * time.Second

// connect creates a client for each node. The clients are closed when the test ends.
func (c *cluster) connect() {
	c.clients.outcomes = map[int]noretry.Outcome{}
	c.clients.byNode = map[node]*noretry.Client{}
	for _, p := range c.Nodes {
		client := &noretry.Client{Addr: p.HTTP, Timeout: writeTimeout}
		c.clients.byNode[p] = client
		c.t.Cleanup(client.Close)
	}
	c.t.Cleanup(c.stopWriting)
}

// put sends a write to p without retrying.
func (c *clients) put(p node, key, value string) noretry.Outcome {
	return noretry.Classify(c.byNode[p].Do(http.MethodPut, "/kv/"+key, []byte(value)))
}

// startWriter starts a goroutine that calls write with a new number at most once per interval,
// until ctx is cancelled or write returns false.
func (c *clients) startWriter(ctx context.Context, interval time.Duration, write func(n int) bool) {
	c.running.Go(func() {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()

		for ; ctx.Err() == nil; <-ticker.C {
			c.mu.Lock()
			c.lastSent++
			n := c.lastSent
			c.mu.Unlock()
			if !write(n) {
				return
			}
		}
	})
}

// startSmallWrites starts sending small writes to every node and waits for a few to be
// acknowledged. The writes continue until stopWriting cancels the returned context.
func (c *cluster) startSmallWrites() context.Context {
	c.t.Helper()
	w := &c.clients
	ctx, stop := context.WithCancel(context.Background())
	w.stop = stop

	for _, p := range c.Nodes {
		w.startWriter(ctx, 5*time.Millisecond, func(n int) bool {
			result := w.put(p, smallKey(n), smallValue(n))
			w.mu.Lock()
			defer w.mu.Unlock()
			if result != noretry.Unknown {
				w.outcomes[n] = result
			}
			if result == noretry.Acked {
				w.acks++
			}
			return true
		})
	}

	goal := w.ackCount() + 1 + c.rng.IntN(10)
	c.waitFor("writes to be acknowledged", func() bool { return w.ackCount() >= goal })
	return ctx
}

// startWrites is like startSmallWrites. Unless valueBytes is zero, it also sends values of that size to
// the leader until a write fails.
func (c *cluster) startWrites(valueBytes int) {
	c.t.Helper()
	ctx := c.startSmallWrites()
	if valueBytes == 0 {
		return
	}

	leader, _ := c.roles()
	w := &c.clients
	key := fmt.Sprint("long/", c.rng.Uint64())
	w.largeKey = key
	w.largeSize = valueBytes

	w.startWriter(ctx, 20*time.Millisecond, func(n int) bool {
		if w.put(leader, key, largeValue(n, valueBytes)) != noretry.Acked {
			return false // this write could still be applied and overwrite a later one
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		w.lastLargeAcked = n
		return true
	})
}

func (c *clients) ackCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.acks
}

func (c *cluster) stopWriting() {
	if c.clients.stop != nil {
		c.clients.stop()
		c.clients.running.Wait()
		c.clients.stop = nil
	}
}

// startAndCheck starts nodes and checks each one's data against the outcomes that the clients saw.
// The clients keep writing until a leader is elected.
func (c *cluster) startAndCheck(nodes ...node) {
	c.t.Helper()
	c.start(nodes...)
	c.roles()
	c.stopWriting()

	for _, p := range nodes {
		c.checkLargeValue(p) // a linearizable read, so it also ensures that p has applied all writes
		items := c.Items(p, "short/")
		for n, outcome := range c.clients.outcomes {
			item, found := items[smallKey(n)]
			intact := item.Value == smallValue(n) && item.Writes == 1
			if outcome == noretry.Acked && !intact {
				c.t.Fatalf("write %d was acknowledged, but %s has %+v, want the value %q written exactly once",
					n, p.Name, item, smallValue(n))
			}
			if outcome == noretry.NotApplied && found {
				c.t.Fatalf("write %d was reported as not applied, but is present on %s", n, p.Name)
			}
		}
	}
}

// checkLargeValue checks that p has the last acknowledged large value or a later one.
func (c *cluster) checkLargeValue(p node) {
	c.t.Helper()
	url := "http://" + p.HTTP + "/kv/" + cmp.Or(c.clients.largeKey, "none") + "?raw"
	var resp harness.Response
	c.waitFor(p.Name+" to serve a read", func() bool {
		resp, _ = c.Try(http.MethodGet, url, "") // on error, the status is 0
		return resp.Status == http.StatusOK || resp.Status == http.StatusNotFound
	})
	if c.clients.lastLargeAcked == 0 {
		return
	}

	number, _, _ := strings.Cut(resp.Body, " ")
	n, _ := strconv.Atoi(number) // 0 if the key is missing
	if n < c.clients.lastLargeAcked {
		c.t.Fatalf("the large value on %s is from write %d, but the later write %d was acknowledged", p.Name, n, c.clients.lastLargeAcked)
	}
	if want := largeValue(n, c.clients.largeSize); resp.Body != want {
		c.t.Fatalf("large write %d is corrupt on %s (read %d bytes, wrote %d)", n, p.Name, len(resp.Body), len(want))
	}
}

// deleteLargeValue deletes the large value, if any, to keep the state small.
func (c *cluster) deleteLargeValue() {
	c.t.Helper()
	if c.clients.largeKey == "" {
		return
	}

	c.waitFor("the large value to be deleted", func() bool {
		leader, _ := c.roles()
		resp, _ := c.Try(http.MethodDelete, "http://"+leader.HTTP+"/kv/"+c.clients.largeKey, "")
		return resp.Status == http.StatusOK || resp.Status == http.StatusNotFound
	})
	c.clients.largeKey = ""
	c.clients.lastLargeAcked = 0
}
