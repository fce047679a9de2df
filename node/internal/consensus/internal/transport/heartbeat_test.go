package transport

import (
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// unplugged is a stream layer that never makes or accepts a connection, so that it can be used in
// virtual time.
type unplugged struct{ closed chan struct{} }

func (unplugged) Addr() net.Addr { return &net.TCPAddr{} }
func (u unplugged) Close() error { close(u.closed); return nil }

func (unplugged) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) { return nil, net.ErrClosed }

func (u unplugged) Accept() (net.Conn, error) {
	<-u.closed
	return nil, net.ErrClosed
}

// A heartbeatTap captures raft's heartbeat handler, so that a test can decide when it runs.
type heartbeatTap struct {
	*Transport
	handle func(raft.RPC)
}

func (h *heartbeatTap) SetHeartbeatHandler(handle func(raft.RPC)) { h.handle = handle }

// startUnplugged starts node "a" in term 1 of a cluster whose other member, "b", is unreachable.
func startUnplugged(t *testing.T) (*raft.Raft, *heartbeatTap) {
	t.Helper()
	var running atomic.Pointer[raft.Raft]
	store := openStore(t, new(sync.Mutex), running.Load)
	inner := raft.NewNetworkTransportWithLogger(unplugged{make(chan struct{})}, 1, time.Second, hclog.NewNullLogger())
	tap := &heartbeatTap{Transport: New(inner, Config{
		Raft: running.Load, Self: "a", MemberName: idAsName, PeerProgress: NewPeerProgress(),
		RaftLog: store, Standing: standingOn(store.Disk), WritingFor: store.Disk.WritingFor, MaxBytes: 1 << 20, Log: zap.NewNop(),
	})}

	cfg := raft.DefaultConfig()
	cfg.LocalID, cfg.Logger = "a", hclog.NewNullLogger()
	members := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}, {ID: "b", Address: "b"}}}
	if err := raft.BootstrapCluster(cfg, store, store, store.Snapshots, tap, members); err != nil {
		t.Fatal(err)
	}

	r, err := raft.NewRaft(cfg, &raft.MockFSM{}, store, store, store.Snapshots, tap)
	if err != nil {
		t.Fatal(err)
	}
	running.Store(r)
	t.Cleanup(func() {
		if err := r.Shutdown().Error(); err != nil {
			t.Error(err)
		}
	})
	return r, tap
}

// stallHeartbeatDuringVote sends a follower a heartbeat for term 1, and stalls the goroutine that
// handles it until the node has become a candidate. raft then demotes the node and sets the
// heartbeat's term again. The goroutine stalls once more between those two steps, while a vote
// request for term 2 arrives. It must be called in virtual time.
func stallHeartbeatDuringVote(t *testing.T, r *raft.Raft, tap *heartbeatTap) {
	t.Helper()
	var demoted atomic.Bool
	resume := make(chan struct{})
	r.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if o.Data == raft.Follower && demoted.CompareAndSwap(false, true) {
			<-resume
		}
		return false
	}))

	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("b"), Addr: []byte("b")}
	heartbeat := &raft.AppendEntriesRequest{RPCHeader: header, Term: 1}
	electionDelay := 3 * raft.DefaultConfig().HeartbeatTimeout
	go tap.routeHeartbeat(raft.RPC{Command: heartbeat, RespChan: make(chan raft.RPCResponse, 1)}, func(rpc raft.RPC) {
		time.Sleep(electionDelay)
		tap.handle(rpc)
	})
	time.Sleep(electionDelay)
	synctest.Wait()
	if !demoted.Load() {
		t.Fatalf("the heartbeat did not demote a candidate; state = %v", r.State())
	}

	vote := &raft.RequestVoteRequest{RPCHeader: header, Term: 2, LastLogIndex: 1, LastLogTerm: 1}
	tap.RPCs <- raft.RPC{Command: vote, RespChan: make(chan raft.RPCResponse, 1)}
	synctest.Wait()
	close(resume)
	synctest.Wait()
}

func TestStalledHeartbeatDoesNotRestoreEarlierTerm(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, tap := startUnplugged(t)

		stallHeartbeatDuringVote(t, r, tap)

		if term := r.CurrentTerm(); term != 2 {
			t.Errorf("term after voting in term 2 = %d, want 2", term)
		}
	})
}

func TestStalledHeartbeatDoesNotConfirmLeaderOfLaterTerm(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, tap := startUnplugged(t)

		stallHeartbeatDuringVote(t, r, tap)

		if leader := tap.localState().leader; leader != "" {
			t.Errorf("leader of term 2 = %q, want none", leader)
		}
	})
}
