package election

import (
	"context"
	"errors"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/peer"
	"github.com/dengine/dengine/node/internal/consensus/internal/transport"
	"github.com/hashicorp/raft"
	"go.uber.org/zap"
)

// Silence alone cannot tell a dead host from a paused process or a lost packet, so the leader
// timeout has to outlast both. A TCP handshake can: the kernel completes it even while the process
// is paused or throttled, and a new connection does not wait for an old one's retransmission.
//
// A follower that misses a heartbeat therefore dials the leader a few times. If no dial gets any
// answer, it suspects the leader without waiting for the leader timeout. The old leader may only be
// cut off, so the winner accepts writes at once but is not primary until the old lease has ended
// (transport/leases.go).
//
// A frozen virtual machine also looks like a dead host. Followers therefore only probe a leader that
// says that an election is cheap, and they stop for a while after a false alarm.

const (
	// hostProbes is the number of dials that must all go unanswered.
	hostProbes = 4

	// minProbeInterval is the minimum time between them. It is also how late a heartbeat or one of
	// our own timers may be.
	minProbeInterval = 10 * time.Millisecond

	// falseAlarmPause is how long a follower relies on the leader timeout alone after hearing from a
	// process whose host it took for dead.
	falseAlarmPause = time.Hour
)

var errHostUnreachable = errors.New("the leader is silent and its host does not answer")

// watchHost probes the host at the other end of live whenever a heartbeat is overdue. It runs until
// ctx is done.
func (e *Elections) watchHost(ctx context.Context, live *livenessConn) {
	var probed time.Time // start of the last silence that was probed
	for {
		_, lastHeard, _ := e.leaderContact()
		announced := e.cfg.Transport.Announced()
		timeout := max(announced.Timeout, announced.End.Sub(lastHeard)) // an earlier message may have announced more
		untilOverdue := time.Until(lastHeard.Add(timeout/transport.FastHeartbeatsPerTimeout + minProbeInterval))

		var wait time.Duration
		switch {
		case !announced.Replaceable || lastHeard.Equal(probed) || e.hadFalseAlarm():
			wait = e.delays.interval
		case untilOverdue > 0:
			wait = untilOverdue
		default:
			probed = lastHeard
			e.probeHost(ctx, live, lastHeard, announced.Timeout)
		}

		if !clock.Sleep(ctx, wait) {
			return
		}
	}
}

// probeHost suspects the leader if its host does not answer and it has been silent since lastHeard.
func (e *Elections) probeHost(ctx context.Context, live *livenessConn, lastHeard time.Time, timeout time.Duration) {
	wait := live.dialTime // three round trips or more
	if timeout > transport.MinLeaderTimeout {
		wait = max(wait, timeout/transport.DelayFactor) // the longest delay that the leader has seen recently
	}
	if !e.isUnreachable(ctx, live.addr, wait) {
		return
	}

	// Read the clock first, so that a heartbeat arriving just after leaderContact clears the suspicion.
	s := e.newSuspicion(live.process.ID, clock.Now(), errHostUnreachable)
	s.silentSince = lastHeard
	if _, heard, _ := e.leaderContact(); heard.Equal(lastHeard) && e.suspect(s) {
		e.cfg.Port.OnNextMessage(live.process, func() { e.recordFalseAlarm(live.process) })
	}
}

// isUnreachable reports whether several dials to addr, spread over at least wait, all go unanswered.
func (e *Elections) isUnreachable(ctx context.Context, addr string, wait time.Duration) bool {
	ctx, answered := context.WithCancel(ctx)
	defer answered()

	interval := max(minProbeInterval, wait/hostProbes)
	for range hostProbes {
		e.cfg.Tasks.Go(func() {
			defer answered() // an error, such as a refusal, leaves the decision to the other detectors
			if conn, err := e.cfg.Port.Network.Dial(ctx, addr); err == nil {
				conn.Close()
			}
		})

		start := clock.Now()
		if !clock.Sleep(ctx, interval) {
			return false
		}
		if time.Since(start) > interval+minProbeInterval { // we were paused, and may have missed the answer
			return false
		}
	}
	return ctx.Err() == nil
}

func (e *Elections) recordFalseAlarm(leader peer.Process) {
	e.falseAlarmAt.Store(new(clock.Now()))
	e.FalseAlarms.Add(1)
	e.cfg.Logger.Info("a host that seemed dead is running; relying on the leader timeout alone for a while",
		zap.String("member", e.replica.NameOf(raft.ServerID(leader.ID))), zap.Duration("for", falseAlarmPause))
}

// hadFalseAlarm reports whether there has been a false alarm within falseAlarmPause.
func (e *Elections) hadFalseAlarm() bool {
	at := e.falseAlarmAt.Load()
	return at != nil && time.Since(*at) < falseAlarmPause
}

// isEarly reports whether s cuts the leader timeout short.
func (e *Elections) isEarly(s Suspicion) bool {
	return errors.Is(s.cause, errHostUnreachable) && clock.Now().Before(e.cfg.Transport.Announced().End)
}
