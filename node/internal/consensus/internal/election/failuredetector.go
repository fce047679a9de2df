package election

import (
	"context"
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus/internal/standing"
	"github.com/hashicorp/raft"
)

// A follower suspects a silent leader after the announced leader timeout, when that leader's lease
// has expired. Any message from a leader ends the suspicion. raft itself only forgets a silent
// leader after 2H to 6H, and a learner does not support an election until then. A voter with no
// known leader suspects 0.3H after its last contact or vote, 0.1H after starting, or as soon as it
// is polled.
//
// A leader stops being primary one leader timeout after the last message that a majority
// acknowledged. After H without a majority, it suspects itself, so it polls and supports elections,
// because the followers may need its support. It does not call one until raft has stepped down,
// after 2H, because a slow leader must not depose itself. raft goes by the clock rather than by
// ticks, which is why its timeouts are twice as long (RaftTimeout).
//
// "make steady" counts unnecessary elections. The "election called" log line shows the cause, how
// long the silence lasted and the longest recent delay in this process.

// We measure silence in ticks rather than elapsed time. On a busy machine, all the nodes can be
// starved of CPU for hundreds of milliseconds, and going by the clock, each would then conclude
// that the others had gone silent. A ticker simply drops the ticks it misses.
const (
	// silenceTicks is the number of ticks per heartbeat timeout.
	silenceTicks = 20

	// noLeaderTicks is how long a node with no known leader waits before seeking an election,
	// measured from its last contact. Granting a vote restarts the wait, which gives the candidate
	// time to win.
	noLeaderTicks = 6

	// startTicks is used instead of noLeaderTicks if the node hasn't heard from a leader since it
	// started. An existing leader will reach it quickly, since failed heartbeats are retried every
	// 50 ms.
	startTicks = 2
)

// watchSilence raises a suspicion when the leader goes silent or raft has no known leader. It
// catches the failures that watchLeader misses, since a hung or partitioned leader keeps its
// connections open. It runs until ctx is done.
func (e *Elections) watchSilence(ctx context.Context) {
	ticker := time.NewTicker(e.delays.interval)
	defer ticker.Stop()

	var lastLeader raft.ServerID
	var silentSince time.Time
	silentTicks := 0
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}

		// Read the clock first, so that a heartbeat arriving just after leaderContact still clears
		// the suspicion.
		now := clock.Now()
		e.cfg.Transport.RecordPause(e.delays.tick(now))
		e.restartRaftTimer()
		e.measureBacklog()

		leader, lastHeard, isVoter := e.leaderContact()
		leaderChanged := leader != "" && leader != lastLeader
		// A leader with a stalled disk has caused the silence itself. If it called an election as
		// soon as the write completed, it would win with its longer log, and its slow disk would
		// hold up the cluster again.
		selfInflicted := leader == e.self && e.cfg.Standing.Check(standing.Replicate) != nil
		if !isVoter || leaderChanged || selfInflicted || !lastHeard.Equal(silentSince) {
			lastLeader = leader
			silentSince = lastHeard
			silentTicks = 0
			continue
		}

		silentTicks++
		e.checkSilence(leader, silentTicks, silentSince, now)
	}
}

// checkSilence raises a suspicion if the silence has lasted long enough.
func (e *Elections) checkSilence(leader raft.ServerID, ticks int, silentSince, now time.Time) {
	if leader == "" {
		if ticks >= noLeaderTicks || (ticks >= startTicks && silentSince.IsZero()) {
			e.suspectNoLeader(now)
		}
		return
	}

	silence := time.Duration(ticks) * e.delays.interval
	var cause error
	if leader == e.self {
		// A leader waits the full heartbeat timeout, since giving up sooner wouldn't help any
		// clients.
		if ticks < silenceTicks {
			return
		}
		cause = fmt.Errorf("no response from a majority within the heartbeat timeout (%v)", e.timeouts.Heartbeat)
	} else {
		announced := e.cfg.Transport.Announced()
		if silence < announced.Timeout || now.Before(announced.End) {
			return
		}
		cause = fmt.Errorf("no contact with a leader within the leader timeout (%v)", announced.Timeout.Round(time.Millisecond))
	}

	s := e.newSuspicion(string(leader), now, cause)
	s.silentSince = silentSince
	e.suspect(s)
}
