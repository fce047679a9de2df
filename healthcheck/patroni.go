package healthcheck

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

// errNotRunning indicates that a database passes its check although it cannot accept connections.
var errNotRunning = errors.New("the database is not running")

// patroniStatus is the body of Patroni's responses. Its /primary only says who holds the leader lock,
// and returns 200 whatever PostgreSQL is doing.
type patroniStatus struct {
	State, Role string
	StartTime   string `json:"postmaster_start_time"` // set only if Patroni has just queried PostgreSQL
}

// shortCheckpoint is how long new connections wait once a restart has begun. Patroni first runs a
// checkpoint, during which PostgreSQL serves as usual, but gives no sign before it then stops the server.
// Waiting hides that moment from clients, which is only worth it if it comes soon.
const shortCheckpoint = time.Second

// promotionTimeout limits how long a backend that claims to be both primary and replica is treated as a
// replica.
const promotionTimeout = 5 * time.Second

// A patroniChecker checks a database that has an HTTP health port, and may claim to be the primary while
// it rejects writes. If the body is Patroni's, it overrules a successful status.
type patroniChecker struct {
	*serviceChecker
	restartingSince atomic.Pointer[time.Time] // when Patroni was first seen in its current restart, if any
	promotingSince  atomic.Pointer[time.Time] // when the backend began claiming both roles, if it does
}

func newPatroniChecker(client *httpClient) *patroniChecker {
	c := &patroniChecker{serviceChecker: newServiceChecker(client)}
	c.fetch = func(ctx context.Context, path string, timeout time.Duration) (response, error) {
		resp, err := client.get(ctx, path, timeout)
		if err != nil {
			return response{}, err
		}
		return resp, c.checkRunning(resp)
	}
	return c
}

func (c *patroniChecker) check(ctx context.Context, _ string, wait time.Duration) Observation {
	primary, err := c.fetch(ctx, c.checks.primaryPath(), wait+c.timeout())
	if err != nil {
		return Failure(err)
	}
	r, err := c.report(ctx, checkPromoted(primary))
	if err != nil {
		return Failure(err)
	}

	// Unless a pattern says what a primary looks like, see whether it is still a replica too. The
	// configured replica path is no use for that: Patroni's /read-only keeps passing on a primary.
	if r.Primary && c.checks.ReplicaPath != "" && len(c.primaryMatch) == 0 {
		replica, err := c.getReplica(ctx, PathReplica, primary)
		if err != nil {
			return Failure(err)
		}
		r.Replica = replica.isSuccess()
		r.Reason = describeBoth(primary, replica)
	}
	return Observation{Status: Up, Report: c.delayPromotion(r)}
}

// delayPromotion treats a backend that claims to be both primary and replica as a replica, because
// it is being promoted and may still reject writes. It becomes the primary once it claims only one
// role or promotionTimeout has elapsed, since some services always claim both.
func (c *patroniChecker) delayPromotion(r Report) Report {
	if !r.Primary || !r.Replica {
		c.promotingSince.Store(nil)
		return r
	}

	since := cmp.Or(c.promotingSince.Load(), new(time.Now()))
	c.promotingSince.Store(since)
	r.Replica = time.Since(*since) < promotionTimeout
	if r.Replica {
		r.Primary = false
		r.Role = RoleFollower
	}
	return r
}

// parsePatroni returns the zero value unless resp is a successful response with Patroni's body.
func parsePatroni(resp response) (status patroniStatus) {
	if resp.isSuccess() {
		_ = json.Unmarshal(resp.body, &status) // other databases send other bodies
	}
	return status
}

// checkRunning returns errNotRunning if resp shows that PostgreSQL is down or about to be. That is not
// a change of role, because Patroni may start the same server again.
//
// The states are listed because another database may use the field for something else.
func (c *patroniChecker) checkRunning(resp response) error {
	status := parsePatroni(resp)
	if c.isServing(status) {
		return nil
	}

	switch state := status.State; state {
	case "stopping", "stop failed", "stopped", "restarting", "restart failed", "starting", "start failed", "crashed",
		"initializing new cluster", "initdb failed", "creating replica",
		"running custom bootstrap script", "custom bootstrap failed", "starting after custom bootstrap",
		"unknown": // Patroni cannot query it, as during recovery from a crash
		return fmt.Errorf("check %s: %w: its state is %q", c.addr, errNotRunning, state)
	}
	return nil
}

// isServing reports whether PostgreSQL accepts connections although status says that it is starting or
// restarting. Patroni can take a whole cycle to notice that it has started.
func (c *patroniChecker) isServing(status patroniStatus) bool {
	switch status.State {
	case "":
		return false
	case "restarting":
		now := time.Now()
		since := cmp.Or(c.restartingSince.Load(), &now)
		c.restartingSince.Store(since)
		return status.StartTime != "" && now.Sub(*since) >= shortCheckpoint
	}

	c.restartingSince.Store(nil)
	return status.State == "starting" && status.StartTime != ""
}

// checkPromoted returns the response from the primary path, marked as failed if PostgreSQL is still
// read-only.
func checkPromoted(primary response) response {
	if role := parsePatroni(primary).Role; role == "replica" || role == "demoted" {
		primary.objection = fmt.Sprintf("its role is %q", role)
	}
	return primary
}
