package main

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/dengine/dengine/test/harness"
)

const clientsEach = 3

// Errors of clients by their cause. The end of a session is no error: every switchover ends the
// sessions with the old primary.
const (
	refused  = "refused"
	readOnly = "read-only"
	notReady = "starting or shutting down"
	ended    = "session ended"
)

// balancer is a way to the primary, with the clients that use it.
type balancer struct {
	name, addr string
	pause      time.Duration  // sum of the longest pauses of all switchovers
	seen       map[string]int // errors of all switchovers

	clients []*client
	stop    context.CancelFunc
	running sync.WaitGroup
}

// client inserts a row every 20 ms, and connects again when its session ends.
type client struct {
	mu      sync.Mutex
	last    time.Time // of the last insert
	longest time.Duration
	errors  map[string]int
}

// connect starts the clients, and waits until each has inserted a row.
func (b *balancer) connect(t harness.T) {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	b.stop, b.clients = stop, nil
	t.Cleanup(stop)
	for range clientsEach {
		c := &client{errors: make(map[string]int)}
		b.clients = append(b.clients, c)
		b.running.Go(func() {
			for ctx.Err() == nil {
				c.session(ctx, b.addr)
			}
		})
	}
	harness.Eventually(t, "inserts through "+b.name, func() error { return b.awaitInserts(time.Time{}) })
}

// awaitInserts returns an error if a client has inserted no row since a time.
func (b *balancer) awaitInserts(since time.Time) error {
	for i, c := range b.clients {
		c.mu.Lock()
		last := c.last
		c.mu.Unlock()
		if !last.After(since) {
			return fmt.Errorf("client %d has inserted no row since %v", i+1, since)
		}
	}
	return nil
}

// disconnect waits until all clients insert again, and ends them. It returns the balancer's part of
// a table row.
func (b *balancer) disconnect(t harness.T) []string {
	t.Helper()
	since := time.Now().Add(time.Second)
	harness.Eventually(t, "inserts through "+b.name+" after the switchover", func() error { return b.awaitInserts(since) })
	b.stop()
	b.running.Wait()
	var longest time.Duration
	errors := make(map[string]int)
	if b.seen == nil {
		b.seen = make(map[string]int)
	}
	for _, c := range b.clients {
		longest = max(longest, c.longest)
		for cause, n := range c.errors {
			errors[cause] += n
			b.seen[cause] += n
		}
	}
	b.pause += longest
	return []string{b.name, fmt.Sprintf("%.2f s", longest.Seconds()), fmt.Sprint(errors[refused]), fmt.Sprint(errors[readOnly]), fmt.Sprint(errors[notReady])}
}

// session connects, and inserts rows until there is an error.
func (c *client) session(ctx context.Context, addr string) {
	conn, err := pgx.Connect(ctx, urlOf(addr))
	if err != nil {
		c.fail(ctx, err, refused)
		return
	}
	defer conn.Close(context.WithoutCancel(ctx))
	for ctx.Err() == nil {
		if _, err := conn.Exec(ctx, "INSERT INTO t VALUES (1)"); err != nil {
			c.fail(ctx, err, ended)
			return
		}
		now := time.Now()
		c.mu.Lock()
		if !c.last.IsZero() {
			c.longest = max(c.longest, now.Sub(c.last))
		}
		c.last = now
		c.mu.Unlock()
		time.Sleep(20 * time.Millisecond)
	}
}

// fail counts an error, unless the clients are ending. cause is the cause unless PostgreSQL names
// another one.
func (c *client) fail(ctx context.Context, err error, cause string) {
	if ctx.Err() != nil {
		return
	}
	switch text := err.Error(); {
	case strings.Contains(text, "read-only"):
		cause = readOnly
	case strings.Contains(text, "the database system is"):
		cause = notReady
	}
	c.errors[cause]++
	time.Sleep(50 * time.Millisecond)
}
