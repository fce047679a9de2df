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

// Responses are the responses of the nodes of a cluster. They contain no keys, no values and no
// secrets.
type Responses struct {
	Taken   time.Time  `json:"taken"`
	By      string     `json:"by"`      // version of the program that asked
	Cluster string     `json:"cluster"` // id of the cluster that was asked for; empty if no cluster has been bootstrapped yet
	Members []Response `json:"members"` // the members, then other nodes that their settings name
}

// Response is the status of one node, or the reason why there is none.
type Response struct {
	healthcheck.Member
	Asked    time.Time      `json:"asked"` // Asked and Answered are read from the local clock
	Answered time.Time      `json:"answered,omitzero"`
	Status   *engine.Status `json:"status,omitempty"`
	Silent   string         `json:"silent,omitempty"` // the error of the health port, if Status is nil
	NoAPI    string         `json:"no_api,omitempty"` // why the port of the node's HTTP API cannot be reached
	State    StateHash      `json:"state,omitzero"`   // of the same index for all nodes; zero if the node was not compared
}

// Ask requests the status of the members, of the node that returned m, and of the other nodes that
// their settings name: after a restore or a recovery, these may belong to the old cluster. Each
// node must respond within limit. node is the client that has requested m. It also requests the
// status of its node, if that has no health port. Finally, Ask requests hashes of the members' states.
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
	asked := make(map[string]bool) // by health address and name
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
		if one.ID == first.Node { // the leader does not list a node that was removed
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

// ask requests the status of a member from node, which is nil if the member cannot be asked.
func ask(ctx context.Context, m healthcheck.Member, node *admin.Client) Response {
	a := Response{Member: m}
	var port sync.WaitGroup
	port.Go(func() {
		if m.HTTP == "" { // the program serves its clients on a port of its own
			return
		}
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", m.HTTP)
		if err == nil {
			err = conn.Close()
		}
		a.NoAPI = reason(ctx, err)
	})
	a.Asked = time.Now()
	status, err := statusOf(ctx, node, "")
	if err == nil && status.ID != m.ID {
		err = fmt.Errorf("that address belongs to %s; check the addresses in both nodes' settings", status.ID)
	}
	a.Silent = reason(ctx, err)
	if err == nil {
		a.Status = status
		a.Answered = time.Now()
		// Connecting to the other nodes may take seconds, which would spoil the comparison of the
		// clocks. So it has a request of its own.
		if s, err := statusOf(ctx, node, "?connect=true"); err == nil {
			a.Status.Unreachable = s.Unreachable
		}
	}
	port.Wait()
	return a
}

// statusOf requests the status from a node, which may be nil.
func statusOf(ctx context.Context, node *admin.Client, query string) (*engine.Status, error) {
	if node == nil {
		return nil, errors.New("no health address is known for this node")
	}
	s := new(engine.Status)
	err := node.Ask(ctx, http.MethodGet, healthcheck.PathStatus+query, s)
	return s, err
}

// reason returns the text of an error without addresses, which the output shows already, and "" for
// nil.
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
