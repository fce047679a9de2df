package client

import (
	"context"
	"errors"
	"net"
	"os"
	"time"
)

// A write is withdrawn when a quarter of its attempt's time is left, but within these limits. A balancer
// looks for a withdrawal every 100 ms.
const (
	minWithdrawLead = 150 * time.Millisecond
	maxWithdrawLead = time.Second
)

// withdrawal makes a writePool close the sending half of a connection if no response has begun by a
// time. A node or a balancer that still holds the write then drops it, and says so. If the client only
// left, the outcome would be unknown.
type withdrawal struct {
	at     time.Time // zero: never
	isDone bool
}

// withdrawalKey is the key of the *withdrawal in the context of an attempt.
type withdrawalKey struct{}

// newWithdrawal returns the withdrawal for an attempt that ends after limit, or with ctx.
func newWithdrawal(ctx context.Context, limit time.Duration) *withdrawal {
	if end, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(end))
	}
	if limit < minWithdrawLead*3/2 { // the write would have no time
		return &withdrawal{}
	}
	lead := min(max(limit/4, minWithdrawLead), maxWithdrawLead)
	return &withdrawal{at: time.Now().Add(limit - lead)}
}

// await blocks until a response begins on a connection, or until it has withdrawn the write.
func (w *withdrawal) await(c *pooledConn) error {
	if err := c.SetReadDeadline(w.at); err != nil {
		return err
	}
	_, err := c.in.Peek(1)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		w.isDone = true
		err = c.socket().(*net.TCPConn).CloseWrite()
	}
	if err != nil {
		return err
	}
	return c.SetReadDeadline(time.Time{})
}
