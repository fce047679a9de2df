// Package doctor diagnoses a cluster that is slow or unavailable. It asks all members for their
// status, compares the responses, and explains each finding and its fix. The responses can be
// saved to a file for someone else to examine.
package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/program/buildinfo"
	"github.com/dengine/dengine/node/internal/engine"
)

// Responses holds everything collected from a cluster's nodes. It does not contain any keys, values
// or secrets.
type Responses struct {
	CollectedAt time.Time  `json:"taken"`
	CollectedBy string     `json:"by"`      // version of the binary that collected the responses
	Cluster     string     `json:"cluster"` // ID of the queried cluster; empty if it has not been bootstrapped yet
	Members     []Response `json:"members"` // the members, followed by any other nodes listed in their settings
}

// A Response holds one node's status, or the reason it could not be fetched.
type Response struct {
	healthcheck.Member
	SentAt      time.Time      `json:"asked"` // both times are from the local clock
	ReceivedAt  time.Time      `json:"answered,omitzero"`
	Status      *engine.Status `json:"status,omitempty"`
	StatusError string         `json:"silent,omitempty"`   // why Status could not be fetched from the health address
	ProbeError  string         `json:"no_probe,omitempty"` // set if the node did not report which members it can reach
	APIError    string         `json:"no_api,omitempty"`   // set if the node's HTTP API port is unreachable
	State       StateHash      `json:"state,omitzero"`     // taken at the same index on every node; zero if not compared

	node *admin.Client // the client that fetched Status; only used by Collect
}

// Collect fetches the status of every member of m and of the node that returned m, followed by the
// members' state hashes. It also queries any other nodes listed in their settings, which may still
// belong to the old cluster after a restore or recovery. Each node must respond within timeout.
//
// node is the client that fetched m. It is used to query that node if its health address does not
// work from this host.
func Collect(ctx context.Context, node *admin.Client, m healthcheck.Membership, timeout time.Duration) Responses {
	initial := m
	m = FromLeader(ctx, m)
	out := Responses{CollectedAt: time.Now(), CollectedBy: buildinfo.Version(), Cluster: m.Cluster}

	var self healthcheck.Member // the node that returned the initial membership
	for _, member := range initial.Members {
		if member.ID == initial.Node {
			self = member.Member
		}
	}

	query := func(member healthcheck.Member) Response {
		resp := queryMember(ctx, member, timeout)
		if resp.Status != nil || member.ID != self.ID || member.Health != self.Health {
			return resp
		}

		direct := queryStatus(ctx, member, node, timeout)
		direct.StatusError, direct.APIError = resp.StatusError, resp.APIError
		return direct
	}

	queried := make(map[string]bool) // keyed by health address and name
	queryAll := func(nodes []healthcheck.Member) {
		nodes = slices.DeleteFunc(nodes, func(m healthcheck.Member) bool {
			key := m.Health + " " + m.ID
			seen := queried[key]
			queried[key] = true
			return seen
		})

		responses := make([]Response, len(nodes))
		var wg sync.WaitGroup
		for i, member := range nodes {
			wg.Go(func() { responses[i] = query(member) })
		}
		wg.Wait()
		out.Members = append(out.Members, responses...)
	}

	var members, others []healthcheck.Member
	for _, member := range m.Members {
		members = append(members, member.Member)
	}
	if self.ID != "" { // the leader won't list this node if it has been removed
		members = append(members, self)
	}
	queryAll(members)

	for _, resp := range out.withStatus() {
		others = slices.Concat(others, resp.Status.Members, resp.Status.InitialCluster)
	}
	queryAll(others)

	out.collectHashes(ctx, timeout)
	return out
}

// queryMember fetches m's status from its health port and checks that its API port is reachable.
func queryMember(ctx context.Context, m healthcheck.Member, timeout time.Duration) Response {
	var apiError string
	var wg sync.WaitGroup
	if m.HTTP != "" { // empty if the application serves clients on its own port
		wg.Go(func() { apiError = checkPort(ctx, m.HTTP, timeout) })
	}

	resp := Response{Member: m, SentAt: time.Now(), StatusError: "no health address is known for this node"}
	if m.Health != "" {
		resp = queryStatus(ctx, m, admin.NewClient(m.Health, nil), timeout)
	}
	wg.Wait()
	resp.APIError = apiError
	return resp
}

// checkPort returns the reason why addr does not accept TCP connections, or "" if it does.
func checkPort(ctx context.Context, addr string, timeout time.Duration) string {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return describeError(ctx, err)
	}
	conn.Close()
	return ""
}

// queryStatus fetches m's status through node and verifies its name.
func queryStatus(ctx context.Context, m healthcheck.Member, node *admin.Client, timeout time.Duration) Response {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	resp := Response{Member: m, SentAt: time.Now(), node: node}
	status, err := fetchStatus(ctx, node, "")
	if err != nil {
		resp.StatusError = describeError(ctx, err)
		return resp
	}
	if status.ID != m.ID {
		err := fmt.Errorf("that address belongs to %s; check the addresses in both nodes' settings", status.ID)
		resp.StatusError = describeError(ctx, err)
		return resp
	}
	resp.Status = status
	resp.ReceivedAt = time.Now()

	// Check connectivity in a separate request. It can take seconds, which would ruin the clock
	// comparison.
	probed, err := fetchStatus(ctx, node, "?connect=true")
	resp.Status.Unreachable = probed.Unreachable
	resp.ProbeError = describeError(ctx, err)
	return resp
}

// fetchStatus fetches a node's status.
func fetchStatus(ctx context.Context, node *admin.Client, query string) (*engine.Status, error) {
	s := new(engine.Status)
	err := node.Do(ctx, http.MethodGet, healthcheck.PathStatus+query, s)
	return s, err
}

// describeError returns the message of err's root cause, or "" if err is nil. This drops the
// addresses, which the report already shows.
func describeError(ctx context.Context, err error) string {
	switch {
	case err == nil:
		return ""
	case ctx.Err() != nil:
		return "timed out"
	case errors.As(err, new(*net.DNSError)):
		return "cannot resolve the host name"
	}

	for cause := err; cause != nil; cause = errors.Unwrap(cause) {
		err = cause
	}
	return err.Error()
}
