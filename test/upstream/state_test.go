package upstream

import (
	"encoding/json"
	"io"
	"maps"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// state is a state machine whose commands have the form "key=value".
type state struct {
	mu     sync.Mutex
	values map[string]string

	restores       atomic.Int32 // snapshots loaded since the node started
	snapshotWrites gate
}

func (s *state) get(key string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.values[key]
}

func (s *state) Apply(entry *raft.Log) any {
	s.mu.Lock()
	defer s.mu.Unlock()
	key, value, _ := strings.Cut(string(entry.Data), "=")
	s.values[key] = value
	return nil
}

func (s *state) Snapshot() (raft.FSMSnapshot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return snapshot{maps.Clone(s.values), &s.snapshotWrites}, nil
}

func (s *state) Restore(r io.ReadCloser) error {
	var values map[string]string
	if err := json.NewDecoder(r).Decode(&values); err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.restores.Add(1)
	s.values = values
	return nil
}

type snapshot struct {
	values map[string]string
	writes *gate
}

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	s.writes.wait()
	if err := json.NewEncoder(sink).Encode(s.values); err != nil {
		return err
	}
	return sink.Close()
}

func (snapshot) Release() {}
