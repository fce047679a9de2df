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
	Taken   time.Time  `json:"taken"`
	By      string     `json:"by"`      // version of the binary that collected the responses
	Cluster string     `json:"cluster"` // ID of the queried cluster; empty if it has not been bootstrapped yet
	Members []Response `json:"members"` // the members, followed by any other nodes listed in their settings
}

// A Response holds one node's status, or the reason it could not be fetched.
type Response struct {
	healthcheck.Member
	Asked    time.Time      `json:"asked"` // both times are from the local clock
	Answered time.Time      `json:"answered,omitzero"`
	Status   *engine.Status `json:"status,omitempty"`
	Silent   string         `json:"silent,omitempty"` // why Status is nil
	NoAPI    string         `json:"no_api,omitempty"` // set if the node's HTTP API port is unreachable
	State    StateHash      `json:"state,omitzero"`   // taken at the same index on every node; zero if not compared
}

// Collect fetches the status of every member of m and of the node that returned m, followed by the
// members' state hashes. It also queries any other nodes listed in their settings, which may still
// belong to the old cluster after a restore or recovery. Each node must respond within timeout.
//
// node is the client that fetched m. It is used to query that node if it has no health port.
func Ask(ctx context.Context, node *admin.Client, m healthcheck.Membership, limit time.Duration) Responses {
	first := m
	m = FromLeader(ctx, m)
	out := Responses{Taken: time.Now(), By: buildinfo.Version(), Cluster: m.Cluster}

	portOf := func(one healthcheck.Member) *admin.Client {
		switch {
		case one.Health != "":
			return admin.At(one.Health, nil)
		case one.ID == first.Node:
			return node
		}
		return nil
	}

	asked := make(map[string]bool) // keyed by health address and name
	askAll := func(nodes []healthcheck.Member) {
		nodes = slices.DeleteFunc(nodes, func(m healthcheck.Member) bool {
			key := m.Health + " " + m.ID
			wasAsked := asked[key]
			asked[key] = true
			return wasAsked
		})

		responses := make([]Response, len(nodes))
		var all sync.WaitGroup
		for i, one := range nodes {
			all.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, limit)
				defer cancel()
				responses[i] = ask(ctx, one, portOf(one))
			})
		}
		all.Wait()
		out.Members = append(out.Members, responses...)
	}

	var members, named []healthcheck.Member
	for _, one := range m.Members {
		members = append(members, one.Member)
	}
	for _, one := range first.Members {
		if one.ID == first.Node { // the leader won't list this node if it has been removed
			members = append(members, one.Member)
		}
	}
	askAll(members)

	for _, a := range out.withStatus() {
		named = slices.Concat(named, a.Status.Members, a.Status.InitialCluster)
	}
	askAll(named)

	out.askForHashes(ctx, portOf, limit)
	return out
}

// queryMember fetches m's status and checks that its API port is reachable. node is nil if there is
// no way to contact m.
func ask(ctx context.Context, m healthcheck.Member, node *admin.Client) Response {
	var apiError string
	var port sync.WaitGroup
	if m.HTTP != "" { // empty if the application serves clients on its own port
		port.Go(func() { apiError = reason(ctx, checkPort(ctx, m.HTTP)) })
	}

	a := queryStatus(ctx, m, node)
	port.Wait()
	a.NoAPI = apiError
	return a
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
	resp := Response{Member: m, Asked: time.Now()}
	status, err := statusOf(ctx, node, "")
	if err != nil {
		resp.Silent = reason(ctx, err)
		return resp
	}
	if status.ID != m.ID {
		err := fmt.Errorf("that address belongs to %s; check the addresses in both nodes' settings", status.ID)
		resp.Silent = reason(ctx, err)
		return resp
	}
	resp.Status = status
	resp.Answered = time.Now()

	// Check connectivity in a separate request. It can take seconds, which would ruin the clock
	// comparison.
	if s, err := statusOf(ctx, node, "?connect=true"); err == nil {
		resp.Status.Unreachable = s.Unreachable
	}
	return resp
}

// fetchStatus fetches a node's status. It returns an error if node is nil.
func statusOf(ctx context.Context, node *admin.Client, query string) (*engine.Status, error) {
	if node == nil {
		return nil, errors.New("no health address is known for this node")
	}
	s := new(engine.Status)
	err := node.Ask(ctx, http.MethodGet, healthcheck.PathStatus+query, s)
	return s, err
}

// describeError returns the message of err's root cause, or "" if err is nil. This drops the
// addresses, which the report already shows.
func reason(ctx context.Context, err error) string {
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
