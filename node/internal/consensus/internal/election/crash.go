package election

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

const (
	noLeaderPause = time.Second            // between two checks for a leader, unless Wake is called
	redialPause   = 100 * time.Millisecond // between two attempts to connect to the leader
	// livenessTimeout is enough for a dial that only finds out whether a member's process runs.
	livenessTimeout = 20 * time.Millisecond

	// The pause between two dials of investigate doubles within these limits.
	minCheckPause = 2 * time.Millisecond
	maxCheckPause = 20 * time.Millisecond
)

// livenessConn is a connection to another member that carries no data. When the member's process
// exits, its kernel closes the connection immediately. Lost packets do not close it.
type livenessConn struct {
	process peer.Process // its Incarnation is empty if the member was never reached
	conn    net.Conn     // nil if the member was never reached
	addr    string       // remote address of conn
}

// watchLeader keeps a liveness connection to the leader that this node follows, and investigates
// whenever the connection closes. It returns when ctx is done.
func (e *Elections) watchLeader(ctx context.Context) {
	for ctx.Err() == nil {
		leader := e.followedLeader()
		if leader == "" {
			e.sleepUntilWake(ctx, noLeaderPause)
			continue
		}
		live, err := e.dialLeader(ctx, leader)
		switch {
		case errors.Is(err, syscall.ECONNREFUSED): // the leader exited before this node had a liveness connection
			live = e.investigate(ctx, &livenessConn{process: peer.Process{Member: leader}})
		case err != nil:
			name := e.replica.NameOf(raft.ServerID(leader))
			e.cfg.Log.Debug("cannot open a liveness connection to the leader", zap.String("leader", name), zap.Error(err))
			e.sleepUntilWake(ctx, redialPause)
		}
		for live != nil && e.awaitBreak(ctx, live) {
			live = e.investigate(ctx, live)
		}
	}
}

// dialLeader opens a liveness connection to the leader, however long the handshake takes. It gives
// up when this node no longer follows that leader.
func (e *Elections) dialLeader(ctx context.Context, leader string) (live *livenessConn, err error) {
	ctx, cancel := context.WithCancel(ctx)
	var dialling sync.WaitGroup
	dialling.Go(func() {
		defer cancel()
		live, err = e.dialLiveness(ctx, leader, "")
	})
	for ctx.Err() == nil && e.followedLeader() == leader {
		e.sleepUntilWake(ctx, noLeaderPause)
	}
	cancel()
	dialling.Wait()
	return live, err
}

// awaitBreak returns true when the liveness connection breaks, and false when this node no longer
// follows that leader or ctx is done. It closes the connection.
func (e *Elections) awaitBreak(ctx context.Context, live *livenessConn) bool {
	broken := e.notifyOnBreak(live)
	defer live.conn.Close()
	e.HasLivenessConn.Store(true)
	defer e.HasLivenessConn.Store(false)
	for e.followedLeader() == live.process.Member {
		select {
		case <-broken:
			return true
		case <-e.wake:
		case <-ctx.Done():
			return false
		}
	}
	return false
}

// investigate finds out why a liveness connection has broken. That alone proves nothing, because a
// firewall or a proxy may have reset it. Only two things prove a crash: the leader's port refuses
// connections, or another process of the same member responds there.
//
// If the same process responds, investigate returns a new liveness connection. Otherwise it returns
// nil once the leader or the term has changed, or after a heartbeat timeout, and watchLeader starts
// again. It keeps dialling even after a crash is proven, because a late append of the dead leader ends
// a suspicion.
func (e *Elections) investigate(ctx context.Context, old *livenessConn) *livenessConn {
	ctx, cancel := context.WithTimeout(ctx, e.timeouts.Heartbeat)
	defer cancel()
	leader := old.process
	term := e.raft.CurrentTerm()
	for pause := minCheckPause; ctx.Err() == nil; pause = min(2*pause, maxCheckPause) {
		s := Suspicion{Leader: leader, Term: term, Since: clock.Now(), isCrash: true}
		if e.followedLeader() != leader.Member || e.raft.CurrentTerm() != term {
			return nil
		}
		// Only the old address counts, since the member's name may also resolve to another host.
		live, err := e.dialLiveness(ctx, leader.Member, old.addr)
		if err == nil {
			if live.process == leader || leader.Incarnation == "" {
				return live
			}
			live.conn.Close()
			s.cause = errors.New("the leader has restarted")
		} else if errors.Is(err, syscall.ECONNREFUSED) {
			s.cause = err
		}
		if s.cause != nil && e.suspect(s) {
			e.Suspicions.Add(1)
			e.logFor(s).Info("leader suspected to have crashed")
		}
		e.sleepUntilWake(ctx, pause)
	}
	return nil
}

// dialLiveness connects to a member at addr, or at any of its known addresses if addr is empty.
func (e *Elections) dialLiveness(ctx context.Context, id, addr string) (*livenessConn, error) {
	addrs := []string{addr}
	if addr == "" {
		addrs = e.cfg.Port.Node.AddressesOf(id)
	}
	conn, err := e.cfg.Port.ConnectAt(ctx, peer.StreamLiveness, id, addrs)
	if err != nil {
		return nil, err
	}
	process := peer.Process{Member: id, Incarnation: conn.Reply.Incarnation}
	return &livenessConn{process: process, conn: conn, addr: conn.RemoteAddr().String()}, nil
}

// checkReachable returns an error if this node cannot open a new connection to a member.
func (e *Elections) checkReachable(id string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	live, err := e.dialLiveness(ctx, id, "")
	if err == nil {
		live.conn.Close()
	}
	return err
}

// notifyOnBreak returns a channel that is closed when either side closes a liveness connection.
func (e *Elections) notifyOnBreak(live *livenessConn) chan struct{} {
	broken := make(chan struct{})
	e.cfg.Tasks.Go(func() {
		_, _ = io.Copy(io.Discard, live.conn)
		close(broken)
	})
	return broken
}

// Wake makes watchLeader check the leader now instead of after its pause. It must be called when
// raft's state or leader changes, and when a raft connection closes.
func (e *Elections) Wake() {
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// sleepUntilWake returns at the next call of Wake, or after d.
func (e *Elections) sleepUntilWake(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-e.wake:
	case <-time.After(d):
	}
}
