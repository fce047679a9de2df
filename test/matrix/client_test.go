package matrix

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/protocol"
)

// A client sends one row's requests, one step at a time, and keeps track of its writes.
type client struct {
	conn
	row  row
	key  string // no other client uses this key, or keys that start with it
	etag string // of the key "small"

	steps   int    // number of the current step, starting at 1
	last    string // a value that a step saves for later, such as an ETag
	acked   int    // writes that must have been applied
	unknown int    // writes that may have been applied

	rings      *atomic.Int64 // see trial.rings
	bellWrites int64         // the bell's number of writes, as last seen by pollChanges

	stream   stream
	replica  replica
	acks     *ackLog       // see trial.acks
	troubled *nodeSet      // see trial.troubled
	slowest  time.Duration // the longest step so far

	// These fields may be used by other goroutines.
	started, finished atomic.Int64 // numbers of steps
	edition           atomic.Int64 // the latest news that its stream has shown
	hurried           atomic.Bool  // the client must not pause
	due               atomic.Bool  // the client must skip its next pause
	mu                sync.Mutex
	failures          []timedFailure
}

type timedFailure struct {
	*failure
	at time.Time
}

// do is like conn.do but expands the placeholders in r.
func (c *client) do(r request) (response, error) { return c.conn.do(c.expand(r)) }

// expand replaces the placeholders in a request.
func (c *client) expand(r request) request {
	replacer := strings.NewReplacer("{key}", c.key, "{n}", strconv.Itoa(c.steps), "{last}", c.last, "{etag}", c.etag)
	r.line = replacer.Replace(r.line)
	if strings.Contains(r.body, "{") { // much faster than Replace on a large value
		r.body = replacer.Replace(r.body)
	}

	var headers []string
	for _, h := range r.headers {
		headers = append(headers, replacer.Replace(h))
	}
	r.headers = headers
	return r
}

// pause waits until the client may start its next step. It returns false if the client should stop.
func (c *client) pause(ctx context.Context) bool {
	if c.row.is(follows) {
		return ctx.Err() == nil
	}

	end := time.Now().Add(rand.N(maxPause))
	if c.row.is(busy) {
		end = time.Now().Add(pollInterval)
	}
	for ctx.Err() == nil && !c.hurried.Load() && !c.due.Swap(false) && time.Now().Before(end) {
		time.Sleep(rand.N(pollInterval)) // random, so that the clients don't proceed in lockstep
	}
	return ctx.Err() == nil
}

// step runs the row's step once and records any failure.
func (c *client) step() {
	c.steps = int(c.started.Add(1))
	defer c.finished.Add(1)

	start := time.Now()
	err := c.row.step(c)
	c.slowest = max(c.slowest, time.Since(start))
	if err == nil {
		return
	}

	var f *failure
	if !errors.As(err, &f) {
		f = &failure{symptom: wrongResult, detail: err.Error()}
	}
	f.took = time.Since(start)
	if !f.notApplied {
		c.unknown++
	}
	c.record(f)
}

func (c *client) record(f *failure) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failures = append(c.failures, timedFailure{f, time.Now()})
}

// progress returns the number of finished steps or, for a stream, the edition that it shows.
func (c *client) progress() int64 {
	if c.row.is(follows) {
		return c.edition.Load()
	}
	return c.finished.Load()
}

// waiting describes the current request as if it were never going to complete.
func (c *client) waiting() *failure {
	f := &failure{symptom: stuck, detail: fmt.Sprintf("the cluster has recovered and committed %d writes since", patience)}
	if c.inBody.Load() {
		f.symptom = stuckInBody
	}
	if c.row.is(follows) {
		f.symptom = stale
	}
	return f
}

// acknowledged records a successful write, given the total number of writes according to its
// response.
func (c *client) acknowledged(total string) error {
	c.acked++
	n, err := strconv.Atoi(total)
	if err != nil {
		return fmt.Errorf("the number of writes is %.100q, want a number", total)
	}
	return c.checkApplied(n)
}

// checkApplied returns an error if n applied writes mean that one was lost or applied twice.
func (c *client) checkApplied(n int) error {
	if n < c.acked || n > c.acked+c.unknown {
		return fmt.Errorf("%d writes were applied, but %d were acknowledged and %d have an unknown outcome", n, c.acked, c.unknown)
	}
	return nil
}

// audit compares the cluster's final state with the responses that the client received.
func (c *client) audit() {
	if !c.row.is(writes | deletes) {
		return
	}
	n, err := c.countApplied()
	if err == nil {
		err = c.checkApplied(n)
	}
	if err != nil {
		c.record(&failure{symptom: wrongResult, detail: "in the final state: " + err.Error()})
	}
}

// countApplied asks the cluster how many of the client's writes it has applied.
func (c *client) countApplied() (int, error) {
	if c.row.is(writes) {
		resp, err := c.do(req("HEAD /kv/{key}"))
		if err != nil {
			return 0, err
		}
		return strconv.Atoi(resp.header.Get(protocol.HeaderWrites))
	}

	p, err := c.readPage(req("GET /kv?prefix=doomed/&limit=1000"))
	if err != nil {
		return 0, err
	}
	deleted := c.steps
	for _, item := range p.Items {
		if item.Key > doomedKey(0) && item.Key <= doomedKey(c.steps) {
			deleted--
		}
	}
	return deleted, nil
}
