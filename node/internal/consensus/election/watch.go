package election

import (
	"context"
	"errors"
	"io"
	"net"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/peer"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

const (
	noLeaderPause = time.Second            // between two checks for a new leader, if no event comes before
	redialPause   = 100 * time.Millisecond // between two attempts to connect to the leader
	minProbePause = 2 * time.Millisecond   // after the first probe of a leader whose watch has ended; the pause then doubles
	maxProbePause = 20 * time.Millisecond
)

// watch is a connection to the leader that carries no data. When the leader's process ends, the kernel of its host closes the
// connection. Lost packets do not end it.
type watch struct {
	leader peer.Run // without a name if the leader was never reached
	conn   net.Conn
	addr   string // remote address of conn
}

// watchLeader keeps a watch on the leader that this node follows, and investigates when the watch ends, until ctx ends.
func (e *Elections) watchLeader(ctx context.Context) {
	for ctx.Err() == nil {
		id := e.leaderToWatch()
		if id == "" {
			e.wait(ctx, noLeaderPause)
			continue
		}
		w, err := e.dialWatch(ctx, id, "", e.Port.Timeout)
		switch {
		case errors.Is(err, syscall.ECONNREFUSED): // the leader's process ended before this node had a watch
			w = e.investigate(ctx, &watch{leader: peer.Run{Member: id}})
		case err != nil:
			e.Log.Debug("cannot watch the leader", zap.String("leader", e.Replica.NameOf(raft.ServerID(id))), zap.Error(err))
			e.wait(ctx, redialPause)
		}
		for w != nil && e.keepWatch(ctx, w) {
			w = e.investigate(ctx, w)
		}
	}
}

// leaderToWatch returns the id of the leader that this node follows. It returns "" if there is none, or if this node is not
// a voter.
func (e *Elections) leaderToWatch() string {
	leader, _ := e.FollowedLeader()
	return string(leader)
}

// dialWatch connects to a member at addr, or at any of its known addresses if addr is empty.
func (e *Elections) dialWatch(ctx context.Context, id, addr string, timeout time.Duration) (*watch, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	at := []string{addr}
	if addr == "" {
		at = e.Port.Node.AddressesOf(id)
	}
	conn, v, err := e.Port.ConnectAt(ctx, peer.StreamWatch, id, at)
	if err != nil {
		return nil, err
	}
	return &watch{leader: peer.Run{Member: id, Name: v.Run}, conn: conn, addr: conn.RemoteAddr().String()}, nil
}

// endOf returns a channel that is closed when a watch ends.
func (e *Elections) endOf(conn net.Conn) chan struct{} {
	end := make(chan struct{})
	e.Tasks.Go(func() {
		_, _ = io.Copy(io.Discard, conn)
		close(end)
	})
	return end
}

// keepWatch returns true when the watch ends, and false when this node no longer follows that leader.
func (e *Elections) keepWatch(ctx context.Context, w *watch) (ended bool) {
	end := e.endOf(w.conn)
	defer w.conn.Close()
	e.Watching.Store(true)
	defer e.Watching.Store(false)
	for {
		if e.leaderToWatch() != w.leader.Member {
			return false
		}
		select {
		case <-end:
			return true
		case <-e.wake:
		case <-ctx.Done():
			return false
		}
	}
}

// investigate finds out why a watch has ended, for up to a heartbeat timeout. If the leader has crashed, investigate stores a
// suspicion. If the same process still answers, investigate returns a new watch. It dials the address of the old watch, since the
// member's name may also resolve to another host.
func (e *Elections) investigate(ctx context.Context, w *watch) *watch {
	ctx, cancel := context.WithTimeout(ctx, e.Heartbeat)
	defer cancel()
	term := e.Raft.CurrentTerm()
	for pause := minProbePause; ctx.Err() == nil; pause = min(2*pause, maxProbePause) {
		s := Suspicion{Leader: w.leader, Term: term, Since: clock.Now(), crashed: true}
		if e.leaderToWatch() != w.leader.Member || e.Raft.CurrentTerm() != term {
			return nil
		}
		again, err := e.dialWatch(ctx, w.leader.Member, w.addr, e.Heartbeat)
		switch {
		case err == nil && (again.leader == w.leader || w.leader.Name == ""):
			return again
		case err == nil:
			again.conn.Close()
			s.cause = errors.New("the leader has restarted")
		case errors.Is(err, syscall.ECONNREFUSED):
			s.cause = err
		default: // a timeout, a reset or another service does not show that the process has ended
		}
		if s.cause != nil && e.suspect(s) {
			e.Suspicions.Add(1)
			e.logFor(s).Info("leader suspected to have crashed", zap.NamedError("cause", s.cause))
		}
		e.wait(ctx, pause)
	}
	return nil
}
