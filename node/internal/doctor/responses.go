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
	StatusError string         `json:"silent,omitempty"` // why Status is nil
	APIError    string         `json:"no_api,omitempty"` // set if the node's HTTP API port is unreachable
	State       StateHash      `json:"state,omitzero"`   // taken at the same index on every node; zero if not compared
}

// Collect fetches the status of every member of m and of the node that returned m, followed by the
// members' state hashes. It also queries any other nodes listed in their settings, which may still
// belong to the old cluster after a restore or recovery. Each node must respond within timeout.
//
// node is the client that fetched m. It is used to query that node if it has no health port.
func Collect(ctx context.Context, node *admin.Client, m healthcheck.Membership, timeout time.Duration) Responses {
	initial := m
	m = FromLeader(ctx, m)
	out := Responses{CollectedAt: time.Now(), CollectedBy: buildinfo.Version(), Cluster: m.Cluster}

	clientFor := func(member healthcheck.Member) *admin.Client {
		switch {
		case member.Health != "":
			return admin.NewClient(member.Health, nil)
		case member.ID == initial.Node:
			return node
		}
		return nil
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
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, timeout)
				defer cancel()
				responses[i] = queryMember(ctx, member, clientFor(member))
			})
		}
		wg.Wait()
		out.Members = append(out.Members, responses...)
	}

	var members, others []healthcheck.Member
	for _, member := range m.Members {
		members = append(members, member.Member)
	}
	for _, member := range initial.Members {
		if member.ID == initial.Node { // the leader won't list this node if it has been removed
			members = append(members, member.Member)
		}
	}
	queryAll(members)

	for _, resp := range out.withStatus() {
		others = slices.Concat(others, resp.Status.Members, resp.Status.InitialCluster)
	}
	queryAll(others)

	out.collectHashes(ctx, clientFor, timeout)
	return out
}

// queryMember fetches m's status and checks that its API port is reachable. node is nil if there is
// no way to contact m.
func queryMember(ctx context.Context, m healthcheck.Member, node *admin.Client) Response {
	var apiError string
	var wg sync.WaitGroup
	if m.HTTP != "" { // empty if the application serves clients on its own port
		wg.Go(func() { apiError = describeError(ctx, checkPort(ctx, m.HTTP)) })
	}

	resp := queryStatus(ctx, m, node)
	wg.Wait()
	resp.APIError = apiError
	return resp
}

// checkPort checks that addr accepts TCP connections.
func checkPort(ctx context.Context, addr string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return conn.Close()
}

// queryStatus is the part of queryMember that fetches the status and verifies the node's name.
func queryStatus(ctx context.Context, m healthcheck.Member, node *admin.Client) Response {
	resp := Response{Member: m, SentAt: time.Now()}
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
	if s, err := fetchStatus(ctx, node, "?connect=true"); err == nil {
		resp.Status.Unreachable = s.Unreachable
	}
	return resp
}

// fetchStatus fetches a node's status. It returns an error if node is nil.
func fetchStatus(ctx context.Context, node *admin.Client, query string) (*engine.Status, error) {
	if node == nil {
		return nil, errors.New("no health address is known for this node")
	}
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
	}

	for cause := err; cause != nil; cause = errors.Unwrap(cause) {
		err = cause
	}
	return err.Error()
}
