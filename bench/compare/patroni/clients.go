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

// Categories of client error. A closed session does not count as a failure, because every
// switchover closes the sessions on the old primary.
const (
	refused  = "refused"
	readOnly = "read-only"
	notReady = "starting or shutting down"
	ended    = "session ended"
)

// A balancer is a proxy in front of the primary, together with its clients.
type balancer struct {
	name, addr string
	pause      time.Duration  // sum of the longest stall in each switchover
	seen       map[string]int // errors by category, across all switchovers

	clients []*client
	stop    context.CancelFunc
	running sync.WaitGroup
}

// A client inserts a row every 20 ms and reconnects whenever its session is closed.
type client struct {
	mu      sync.Mutex
	last    time.Time
	longest time.Duration
	errors  map[string]int
}

// connect starts the clients and waits until each has inserted a row.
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

// checkProgress returns an error unless every client has inserted a row since the given time.
func (b *balancer) awaitInserts(since time.Time) error {
	for i, c := range b.clients {
		c.mu.Lock()
		last := c.last
		c.mu.Unlock()
		if !last.After(since) {
			return fmt.Errorf("client %d has not inserted a row since %v", i+1, since)
		}
	}
	return nil
}

// disconnect waits for all the clients to recover and then stops them. It returns their results as
// table cells.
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

	return []string{
		b.name, fmt.Sprintf("%.2f s", longest.Seconds()),
		fmt.Sprint(errors[refused]), fmt.Sprint(errors[readOnly]), fmt.Sprint(errors[notReady]),
	}
}

// runSession connects to addr and inserts rows until an error occurs.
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

// recordError counts err under the given cause, unless PostgreSQL's message indicates a more
// specific one. Errors during shutdown are ignored.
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
