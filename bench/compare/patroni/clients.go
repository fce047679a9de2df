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

const clientsPerBalancer = 3

// Categories of client error. A closed session does not count as a failure, because every
// switchover closes the sessions on the old primary.
const (
	refused       = "refused"
	readOnly      = "read-only"
	notReady      = "starting or shutting down"
	sessionClosed = "session ended"
)

// A balancer is a proxy in front of the primary, together with its clients.
type balancer struct {
	name, addr  string
	totalStall  time.Duration  // sum of the longest stall in each switchover
	errorCounts map[string]int // errors by category, across all switchovers

	clients []*client
	stop    context.CancelFunc
	wg      sync.WaitGroup
}

// A client inserts a row every 20 ms and reconnects whenever its session is closed.
type client struct {
	mu           sync.Mutex
	lastInsert   time.Time
	longestStall time.Duration
	errors       map[string]int
}

// connect starts the clients and waits until each has inserted a row.
func (b *balancer) connect(t harness.T) {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	b.stop, b.clients = stop, nil
	t.Cleanup(stop)

	for range clientsPerBalancer {
		c := &client{errors: make(map[string]int)}
		b.clients = append(b.clients, c)
		b.wg.Go(func() {
			for ctx.Err() == nil {
				c.runSession(ctx, b.addr)
			}
		})
	}

	harness.Eventually(t, "inserts through "+b.name, func() error { return b.checkProgress(time.Time{}) })
}

// checkProgress returns an error unless every client has inserted a row since the given time.
func (b *balancer) checkProgress(since time.Time) error {
	for i, c := range b.clients {
		c.mu.Lock()
		lastInsert := c.lastInsert
		c.mu.Unlock()
		if !lastInsert.After(since) {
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
	harness.Eventually(t, "inserts through "+b.name+" after the switchover", func() error { return b.checkProgress(since) })
	b.stop()
	b.wg.Wait()

	var longestStall time.Duration
	errors := make(map[string]int)
	if b.errorCounts == nil {
		b.errorCounts = make(map[string]int)
	}
	for _, c := range b.clients {
		longestStall = max(longestStall, c.longestStall)
		for cause, n := range c.errors {
			errors[cause] += n
			b.errorCounts[cause] += n
		}
	}
	b.totalStall += longestStall

	return []string{
		b.name, fmt.Sprintf("%.2f s", longestStall.Seconds()),
		fmt.Sprint(errors[refused]), fmt.Sprint(errors[readOnly]), fmt.Sprint(errors[notReady]),
	}
}

// runSession connects to addr and inserts rows until an error occurs.
func (c *client) runSession(ctx context.Context, addr string) {
	conn, err := pgx.Connect(ctx, postgresURL(addr))
	if err != nil {
		c.recordError(ctx, err, refused)
		return
	}
	defer conn.Close(context.WithoutCancel(ctx))

	for ctx.Err() == nil {
		if _, err := conn.Exec(ctx, "INSERT INTO t VALUES (1)"); err != nil {
			c.recordError(ctx, err, sessionClosed)
			return
		}

		now := time.Now()
		c.mu.Lock()
		if !c.lastInsert.IsZero() {
			c.longestStall = max(c.longestStall, now.Sub(c.lastInsert))
		}
		c.lastInsert = now
		c.mu.Unlock()
		time.Sleep(20 * time.Millisecond)
	}
}

// recordError counts err under the given cause, unless PostgreSQL's message indicates a more
// specific one. Errors during shutdown are ignored.
func (c *client) recordError(ctx context.Context, err error, cause string) {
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
