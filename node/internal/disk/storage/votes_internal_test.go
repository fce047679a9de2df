package storage

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// voteFailer makes the writes of a vote fail from a given one on, like a disk that becomes full.
type voteFailer struct {
	logDisk
	failFrom int // 1: the next write of a vote fails, and all later ones; 0: none fails
}

func (f *voteFailer) fail(key []byte) error {
	if f.failFrom == 0 || !bytes.Contains(key, []byte("Vote")) {
		return nil
	}
	if f.failFrom == 1 {
		return errors.New("no space left on device")
	}
	f.failFrom--
	return nil
}

func (f *voteFailer) Set(k, v []byte) error {
	if err := f.fail(k); err != nil {
		return err
	}
	return f.logDisk.Set(k, v)
}

func (f *voteFailer) SetUint64(k []byte, v uint64) error {
	if err := f.fail(k); err != nil {
		return err
	}
	return f.logDisk.SetUint64(k, v)
}

// raft writes a vote in two steps. If the node fails between them, it must not believe after a
// restart that it has voted for its earlier candidate in the new term: it would grant that vote
// again, even if the candidate's log lacks acknowledged entries.
func TestHalfWrittenVoteElectsNoOtherCandidate(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind  string
		fails int // which write of a vote, from 1
	}{{raftlog.Bolt, 1}, {raftlog.Bolt, 2}, {raftlog.WAL, 1}, {raftlog.WAL, 2}} {
		kind := c.kind
		t.Run(fmt.Sprint(kind, c.fails), func(t *testing.T) {
			t.Parallel()
			path, failer := t.TempDir(), new(voteFailer)
			open := func() *Store {
				s := openIn(t, path, kind, func(c *Config) { c.OnFailure = func(error) {} })
				failer.logDisk = s.logDisk
				s.logDisk = failer
				return s
			}
			s := open()
			snaps := raft.NewInmemSnapshotStore()
			cfg := raft.DefaultConfig()
			cfg.LocalID = "c"
			cfg.Logger = hclog.NewNullLogger()
			cfg.HeartbeatTimeout, cfg.ElectionTimeout = time.Hour, time.Hour
			servers := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}, {ID: "b", Address: "b"}, {ID: "c", Address: "c"}}}
			_, tr := raft.NewInmemTransport("c")
			if err := raft.BootstrapCluster(cfg, s, s, snaps, tr, servers); err != nil {
				t.Fatal(err)
			}
			// Entry 2 is acknowledged: a and c have it, but b does not.
			if err := s.StoreLog(&raft.Log{Index: 2, Term: 1, Type: raft.LogNoop}); err != nil {
				t.Fatal(err)
			}
			// requestVote reports whether c votes for candidate in term, if the candidate's log
			// ends with index.
			requestVote := func(tr *raft.InmemTransport, candidate raft.ServerAddress, term, index uint64) bool {
				_, from := raft.NewInmemTransport(candidate)
				from.Connect("c", tr)
				var resp raft.RequestVoteResponse
				err := from.RequestVote("c", "c", &raft.RequestVoteRequest{
					RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(candidate), Addr: []byte(candidate)},
					Term:      term, LastLogIndex: index, LastLogTerm: 1,
				}, &resp)
				return resp.Granted && err == nil
			}
			run := func(s *Store, f func(tr *raft.InmemTransport)) {
				_, tr := raft.NewInmemTransport("c")
				var r *raft.Raft
				var err error
				var wg sync.WaitGroup
				wg.Go(func() { r, err = raft.NewRaft(cfg, nullFSM{}, s, s.StableStore(), snaps, tr) })
				wg.Wait()
				if err != nil {
					t.Fatal(err)
				}
				f(tr)
				r.Shutdown().Error()
			}
			run(s, func(tr *raft.InmemTransport) {
				if !requestVote(tr, "b", 2, 2) {
					t.Fatal("b did not get the vote in term 2")
				}
			})
			failer.failFrom = c.fails
			granted := false
			run(s, func(tr *raft.InmemTransport) { granted = requestVote(tr, "a", 3, 2) })
			failer.failFrom = 0
			_ = errors.Join(s.Close(), s.cfg.Dir.Close())
			run(open(), func(tr *raft.InmemTransport) {
				if requestVote(tr, "b", 3, 1) {
					t.Error("b got the vote in term 3, although its log lacks an entry that a majority has")
				}
				if granted && !requestVote(tr, "a", 3, 2) {
					t.Error("a got the vote in term 3, but not a second time after the restart")
				}
			})
		})
	}
}

type nullFSM struct{}

func (nullFSM) Apply(*raft.Log) any                 { return nil }
func (nullFSM) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.New("none") }
func (nullFSM) Restore(io.ReadCloser) error         { return nil }
