package healthcheck

import (
	"context"
	"fmt"
	"regexp"
	"time"
)

// Evidence is what a Redis or Valkey server says about itself, whether or not that passes the check. It is
// zero for any other reply.
type Evidence struct {
	// LacksReplicas reports whether a primary rejects writes until a replica connects.
	LacksReplicas bool
}

// A redisChecker adds what we know about Redis and Valkey to a sendChecker. The settings don't say which
// server they are for, so it checks every server that is sent a text, and recognises Redis by its replies.
type redisChecker struct{ *sendChecker }

func newRedisChecker(e *endpoint) *redisChecker {
	c := new(redisChecker)
	c.sendChecker = newSendChecker(e, c.findError)
	return c
}

func (c *redisChecker) check(ctx context.Context, _ string, wait time.Duration) Observation {
	r, err := c.send(ctx, c.primary, wait+c.timeout())
	if err != nil {
		return Failure(err)
	}

	o := outcome(c.report(ctx, r))
	o.Evidence.LacksReplicas = redisLacksReplicas.Match(r.body)
	return o
}

// redisLacksReplicas matches the INFO of a primary that has min-replicas-to-write, but no replica.
var redisLacksReplicas = regexp.MustCompile(`(?m)^min_slaves_good_slaves:0\b`)

// redisError matches an error in the protocol of Redis and Valkey, and captures its code.
var redisError = regexp.MustCompile(`(?m)^-([A-Z]+) .*`)

// findError returns an error if the server refused to run a command. That says nothing about its role, so
// a primary that is busy or has too many clients keeps its connections.
func (c *redisChecker) findError(r reply) error {
	found := redisError.FindSubmatch(r.body)
	if found == nil {
		return nil
	}

	err := fmt.Errorf("check %s: the server answered %s", c.addr, c.quote(found[0]))
	switch string(found[1]) {
	case "WRONGPASS", "NOAUTH", "NOPERM":
		return fmt.Errorf("%w; check the user and password in primary-send and any replica-send", err)
	}
	return err
}
