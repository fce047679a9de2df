package healthcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
)

// serviceReport builds a Report for a backend that is not a dengine node. The role is derived from
// status codes and any patterns, starting with the response on the primary path.
func (p *Prober) serviceReport(ctx context.Context, primary response) (Report, error) {
	if err := p.checkRunning(primary); err != nil {
		return Report{}, err
	}
	primary, err := match(p.checkPromoted(primary), p.checks.PrimaryMatch)
	if err != nil {
		return Report{}, err
	}

	// A widely used check script for PostgreSQL answers 206 on a standby.
	if primary.isSuccess() && primary.StatusCode != http.StatusPartialContent {
		return p.leaderReport(ctx, primary)
	}
	return p.followerReport(ctx, primary)
}

// leaderReport returns the Report of a backend that claims to be the leader. Replica is also set for
// a database that is still being promoted, unless a pattern says what a primary looks like.
func (p *Prober) leaderReport(ctx context.Context, primary response) (Report, error) {
	r := Report{Role: RoleLeader, Primary: true, Ready: true, Reason: primary.String()}
	if !p.checks.IsDatabase || p.checks.ReplicaPath == "" || len(p.checks.PrimaryMatch) > 0 {
		return r, nil
	}

	// The configured replica path is no use here: Patroni's /read-only keeps passing on a primary.
	replica, err := p.getReplica(ctx, PathReplica, primary)
	if err != nil {
		return Report{}, err
	}
	r.Replica = replica.isSuccess()
	r.Reason = describeBoth(primary, replica)
	return r, nil
}

// followerReport returns the Report of a backend that is not the leader, or a NoRoleError if it must not
// receive reads.
func (p *Prober) followerReport(ctx context.Context, primary response) (Report, error) {
	if p.checks.ReplicaPath == "" {
		return Report{}, explainNoRole(primary, primary)
	}

	replica, err := p.getReplica(ctx, p.checks.ReplicaPath, primary)
	if err != nil {
		return Report{}, err
	}
	statuses := describeBoth(primary, replica)
	if replica.isServerError() || (len(p.checks.ReplicaMatch) > 0 && !replica.isSuccess()) {
		return Report{}, cmp.Or[error](explainDenial(primary, replica), NoRoleError(statuses))
	}
	follower := Report{Role: RoleFollower, Replica: true, Following: replica.isSuccess(), Ready: true, Reason: statuses}

	// With custom paths, a 503 can mean anything, such as a sealed Vault.
	if p.checks.primaryPath() != PathPrimary || p.checks.ReplicaPath != PathReplica {
		if !replica.isSuccess() {
			return Report{}, explainNoRole(primary, replica)
		}
		return follower, nil
	}

	// By convention, a 503 on /primary means "follower". The service might not reserve /replica, so
	// the result must not depend on whether a page exists there.
	switch {
	case primary.StatusCode == http.StatusServiceUnavailable, primary.StatusCode == http.StatusPartialContent, primary.objection != "":
		return follower, nil
	case primary.isDenied():
		return Report{}, explainDenial(primary, replica)
	case primary.isServerError():
		return Report{}, NoRoleError(statuses)
	}
	return Report{}, fmt.Errorf("%w: %w", NoRoleError(primary.String()), ErrNoPrimaryPath)
}

// CheckStandIn returns nil if the backend answers [Checks].StandInPath with a 2xx status.
func (p *Prober) CheckStandIn(ctx context.Context) error {
	resp, err := p.get(ctx, p.scheme, p.checks.StandInPath, p.checks.Timeout)
	if err != nil {
		return err
	}
	if !resp.isSuccess() {
		return errors.New(resp.String())
	}
	return nil
}

// explainNoRole returns the NoRoleError for a backend without a working replica path, with the most likely
// fix if there is one.
func explainNoRole(primary, replica response) error {
	if err := explainDenial(primary, replica); err != nil {
		return err
	}

	statuses := describeBoth(primary, replica)
	switch {
	case primary.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%w: %w", NoRoleError(primary.String()), ErrNoPrimaryPath)
	case primary.isServerError() && primary.StatusCode != http.StatusServiceUnavailable:
		return NoRoleError(statuses)
	}
	return fmt.Errorf("%w: %w", NoRoleError(statuses), ErrNoReplicaPath)
}

// explainDenial returns a NoRoleError if either check was denied, and nil otherwise.
func explainDenial(primary, replica response) error {
	if !primary.isDenied() && !replica.isDenied() {
		return nil
	}
	return fmt.Errorf("%w: %w", NoRoleError(describeBoth(primary, replica)), ErrDenied)
}

// describeBoth summarizes the responses to both checks. If they share a response, it appears once.
func describeBoth(primary, replica response) string {
	switch {
	case primary.Response != replica.Response:
		return primary.String() + ", " + replica.String()
	case primary.objection == "":
		return replica.String()
	case replica.objection == "", replica.objection == primary.objection:
		return primary.String()
	}
	return primary.String() + " and " + replica.objection
}

// getReplica returns the response on the given replica path. If that is also the primary path, it
// reuses the response from there, so that both checks see the same state.
func (p *Prober) getReplica(ctx context.Context, path string, primary response) (resp response, err error) {
	if path == p.checks.primaryPath() {
		resp = response{Response: primary.Response, body: primary.body, cut: primary.cut}
	} else if resp, err = p.get(ctx, p.scheme, path, p.checks.Timeout); err != nil {
		return response{}, err
	}

	if err := p.checkRunning(resp); err != nil || path != p.checks.ReplicaPath {
		return resp, err
	}
	return match(resp, p.checks.ReplicaMatch)
}
