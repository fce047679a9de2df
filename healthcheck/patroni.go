package healthcheck

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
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

// patroniStatus returns the zero value unless resp is a database's successful response with such a body.
func (p *Prober) patroniStatus(resp response) (status patroniStatus) {
	if p.checks.IsDatabase && resp.isSuccess() {
		_ = json.Unmarshal(resp.body, &status) // other databases send other bodies
	}
	return status
}

// checkRunning returns errNotRunning if resp shows that PostgreSQL is down or about to be. That is not
// a change of role, because Patroni may start the same server again.
//
// The states are listed because another database may use the field for something else.
func (p *Prober) checkRunning(resp response) error {
	status := p.patroniStatus(resp)
	if p.isServing(status) {
		return nil
	}

	switch state := status.State; state {
	case "stopping", "stop failed", "stopped", "restarting", "restart failed", "starting", "start failed", "crashed",
		"initializing new cluster", "initdb failed", "creating replica",
		"running custom bootstrap script", "custom bootstrap failed", "starting after custom bootstrap",
		"unknown": // Patroni cannot query it, as during recovery from a crash
		return fmt.Errorf("check %s: %w: its state is %q", p.addr, errNotRunning, state)
	}
	return nil
}

// isServing reports whether PostgreSQL accepts connections although status says that it is starting or
// restarting. Patroni can take a whole cycle to notice that it has started.
func (p *Prober) isServing(status patroniStatus) bool {
	switch status.State {
	case "":
		return false
	case "restarting":
		now := time.Now()
		since := cmp.Or(p.restartingSince.Load(), &now)
		p.restartingSince.Store(since)
		return status.StartTime != "" && now.Sub(*since) >= shortCheckpoint
	}

	p.restartingSince.Store(nil)
	return status.State == "starting" && status.StartTime != ""
}

// checkPromoted returns the response from the primary path, marked as failed if PostgreSQL is still
// read-only.
func (p *Prober) checkPromoted(primary response) response {
	if role := p.patroniStatus(primary).Role; role == "replica" || role == "demoted" {
		primary.objection = fmt.Sprintf("its role is %q", role)
	}
	return primary
}
