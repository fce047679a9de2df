package upstream

import (
	"io"
	"sync"

	"github.com/hashicorp/raft"
)

// A message is a request that a node is about to send.
type message struct {
	route
	request any
	send    func() error // delivers the request and waits for the response
}

// deliver is an interceptor that injects no faults.
func deliver(m message) error { return m.send() }

// dropVoteRequests returns an interceptor that drops the vote requests on one route.
func dropVoteRequests(from, to string) func(message) error {
	return func(m message) error {
		if _, ok := m.request.(*raft.RequestVoteRequest); ok && m.route == (route{from, to}) {
			return errUnreachable
		}
		return m.send()
	}
}

// A transport is raft's NetworkTransport, with hooks that can delay or drop a message. It never
// creates or changes one.
type transport struct {
	*raft.NetworkTransport
	name    string
	cluster *cluster

	mu        sync.Mutex
	pipelines []raft.AppendPipeline
}

func (t *transport) call(to raft.ServerID, request any, send func() error) error {
	intercept := *t.cluster.interceptor.Load()
	return intercept(message{route{t.name, string(to)}, request, send})
}

func (t *transport) RequestPreVote(
	id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	if t.cluster.candidate.Load() != t.name {
		return errUnreachable
	}
	return t.call(id, req, func() error { return t.NetworkTransport.RequestPreVote(id, to, req, resp) })
}

func (t *transport) RequestVote(
	id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	return t.call(id, req, func() error { return t.NetworkTransport.RequestVote(id, to, req, resp) })
}

func (t *transport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	return t.call(id, req, func() error { return t.NetworkTransport.AppendEntries(id, to, req, resp) })
}

func (t *transport) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	return t.call(id, req, func() error { return t.NetworkTransport.InstallSnapshot(id, to, req, resp, data) })
}

func (t *transport) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	pipeline, err := t.NetworkTransport.AppendEntriesPipeline(id, to)
	if err != nil {
		return nil, err
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.pipelines = append(t.pipelines, pipeline)
	return pipeline, nil
}

// Close also closes the pipelines, because raft cannot shut down while it is blocked on one.
func (t *transport) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, pipeline := range t.pipelines {
		_ = pipeline.Close()
	}
	return t.NetworkTransport.Close()
}
