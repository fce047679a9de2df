package election

import (
	"context"
	"fmt"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/hashicorp/raft"
)

// Silence is counted in ticks of this process, not by the clock. On a busy machine, the kernel may
// not schedule any node for hundreds of milliseconds. By the clock, each node would then find that
// all others were silent. A ticker drops the ticks of such a pause.
const (
	// silenceTicks make up one heartbeat timeout.
	silenceTicks = 20
	// noLeaderTicks is how long a node that knows no leader waits after its last contact. A vote
	// that it grants counts as contact, so the candidate has this long to win.
	noLeaderTicks = 6
	// startTicks is how long a node waits if it has not heard from a leader since it started. If there
	// is a leader, its transport repeats a failed heartbeat every 50 ms.
	startTicks = 2
)

// watchSilence suspects the leader if it is silent, or if raft knows none, until ctx is done. It finds
// the leaders that watchLeader cannot: one that hangs or is cut off keeps its connections open.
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
		// The time is read first, so that a heartbeat that leaderContact misses ends the suspicion.
		now := clock.Now()
		e.cfg.Transport.NotePause(e.delays.tick(now))
		e.restartRaftTimer()
		e.measureBacklog()
		leader, lastHeard, isVoter := e.leaderContact()
		hasNewLeader := leader != "" && leader != lastLeader
		// A leader whose disk is stuck causes the silence itself. If it called an election as soon as
		// the write ends, it would win with its longer log, and all would wait for its slow disk.
		isOwnSilence := leader == e.self && e.cfg.CheckFitness() != nil
		if !isVoter || hasNewLeader || isOwnSilence || !lastHeard.Equal(silentSince) {
			lastLeader = leader
			silentSince = lastHeard
			silentTicks = 0
			continue
		}
		silentTicks++
		e.judgeSilence(leader, silentTicks, silentSince, now)
	}
}

// judgeSilence stores a suspicion if a silence has lasted for enough ticks.
func (e *Elections) judgeSilence(leader raft.ServerID, ticks int, silentSince, now time.Time) {
	if leader == "" {
		if ticks >= noLeaderTicks || (ticks >= startTicks && silentSince.IsZero()) {
			e.suspectNoLeader(now)
		}
		return
	}
	silence := time.Duration(ticks) * e.delays.interval
	var cause error
	if leader == e.self { // a leader that gave up sooner would help no client
		if ticks < silenceTicks {
			return
		}
		cause = fmt.Errorf("no response from a majority within the heartbeat timeout (%v)", e.timeouts.Heartbeat)
	} else {
		timeout, waitsUntil := e.cfg.PeerProgress.Announced()
		if silence < timeout || now.Before(waitsUntil) {
			return
		}
		cause = fmt.Errorf("no contact with a leader within the leader timeout (%v)", timeout.Round(time.Millisecond))
	}
	s := e.newSuspicion(string(leader), now, cause)
	s.silentSince = silentSince
	e.suspect(s)
}
