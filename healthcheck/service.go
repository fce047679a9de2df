package healthcheck

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"regexp"
	"time"
)

// A serviceChecker derives the role of another service from status codes and any patterns.
type serviceChecker struct {
	*httpClient
	primaryMatch, replicaMatch []*regexp.Regexp

	// fetch is httpClient.get, unless a patroniChecker vets the responses.
	fetch func(ctx context.Context, path string, timeout time.Duration) (response, error)
}

func newServiceChecker(client *httpClient) *serviceChecker {
	return &serviceChecker{
		httpClient:   client,
		primaryMatch: must(compile(client.checks.PrimaryMatch)),
		replicaMatch: must(compile(client.checks.ReplicaMatch)),
		fetch:        client.get,
	}
}

func (c *serviceChecker) check(ctx context.Context, _ string, wait time.Duration) Observation {
	primary, err := c.fetch(ctx, c.checks.primaryPath(), wait+c.timeout())
	if err != nil {
		return Failure(err)
	}
	if primary.fromNode() {
		// If we treated a node as another service, requests to it would lose TLS and retries.
		return Failure(ErrUnexpectedNode)
	}
	return outcome(c.report(ctx, primary))
}

// report builds a Report, starting with the response on the primary path.
func (c *serviceChecker) report(ctx context.Context, primary response) (Report, error) {
	primary, err := match(primary, c.primaryMatch)
	if err != nil {
		return Report{}, err
	}

	// A widely used check script for PostgreSQL answers 206 on a standby.
	if primary.isSuccess() && primary.StatusCode != http.StatusPartialContent {
		return Report{Role: RoleLeader, Primary: true, Ready: true, Reason: primary.String()}, nil
	}
	return c.followerReport(ctx, primary)
}

// followerReport returns the Report of a backend that is not the leader, or a NoRoleError if it must not
// receive reads.
func (c *serviceChecker) followerReport(ctx context.Context, primary response) (Report, error) {
	if c.checks.ReplicaPath == "" {
		return Report{}, explainNoRole(primary, primary)
	}

	replica, err := c.getReplica(ctx, c.checks.ReplicaPath, primary)
	if err != nil {
		return Report{}, err
	}
	statuses := describeBoth(primary, replica)
	if replica.isServerError() || (len(c.checks.ReplicaMatch) > 0 && !replica.isSuccess()) {
		return Report{}, cmp.Or[error](explainDenial(primary, replica), NoRoleError(statuses))
	}
	follower := Report{Role: RoleFollower, Replica: true, Following: replica.isSuccess(), Ready: true, Reason: statuses}

	// With custom paths, a 503 can mean anything, such as a sealed Vault.
	if c.checks.primaryPath() != PathPrimary || c.checks.ReplicaPath != PathReplica {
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
func (c *serviceChecker) getReplica(ctx context.Context, path string, primary response) (resp response, err error) {
	if path == c.checks.primaryPath() {
		resp = response{Response: primary.Response, body: primary.body, cut: primary.cut}
	} else if resp, err = c.fetch(ctx, path, c.checks.Timeout); err != nil {
		return response{}, err
	}

	if path != c.checks.ReplicaPath {
		return resp, nil
	}
	return match(resp, c.replicaMatch)
}
