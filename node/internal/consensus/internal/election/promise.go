package election

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// promise names the one voter to which this node leaves the next election. That may be the node
// itself. A voter calls an election only with the promises of a majority, so two voters rarely
// call one at the same time and split the votes.
//
// A promise is not a vote. It is kept only in memory, and safety does not depend on it. It ends
// with the next append of a leader, after an election timeout, or with the holder's process. A
// holder whose votes are slow renews it: see noteCandidate.
type promise struct {
	mu      sync.Mutex
	holder  string
	givenAt time.Time
	expiry  time.Time
}

// promiseTo promises the next election to a voter, and reports whether it did. It does not while
// another voter holds the promise.
func (e *Elections) promiseTo(voter string) bool {
	holder := e.promise.give(voter, e.cfg.PeerProgress.LastAppend().At, e.timeouts.Election)
	if holder == voter {
		return true
	}
	if holder == string(e.self) {
		return false
	}
	// If the holder has crashed too, its promise must not delay the election.
	ctx, cancel := context.WithTimeout(context.Background(), livenessTimeout)
	defer cancel()
	if err := e.cfg.Port.Reach(ctx, holder); !errors.Is(err, syscall.ECONNREFUSED) {
		return false
	}
	holder = e.promise.give(voter, clock.Now(), e.timeouts.Election) // voids any earlier promise
	return holder == voter
}

// noteCandidate leaves the election to a voter that reports that it may still win, for another election
// timeout.
func (e *Elections) noteCandidate(r Rank) {
	if r.MayWin && !e.mayStillWin() {
		e.promise.give(r.ID, e.cfg.PeerProgress.LastAppend().At, e.timeouts.Election)
	}
}

// give passes the promise to a voter, unless another one holds it. A promise that was given before
// voidBefore no longer counts. give returns the holder afterwards.
func (p *promise) give(voter string, voidBefore time.Time, lifetime time.Duration) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := clock.Now()
	if p.holder == voter || p.hasEnded(voidBefore) {
		p.holder = voter
		p.givenAt = now
		p.expiry = now.Add(lifetime)
	}
	return p.holder
}

// hasEnded reports whether the promise has expired, or was given before voidBefore. The caller holds
// the lock.
func (p *promise) hasEnded(voidBefore time.Time) bool {
	return !clock.Now().Before(p.expiry) || p.givenAt.Before(voidBefore)
}

// heldSince returns when a voter got the promise. It returns the zero time if the voter does not
// hold it, or if it has expired.
func (p *promise) heldSince(voter string) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.holder != voter || !clock.Now().Before(p.expiry) {
		return time.Time{}
	}
	return p.givenAt
}

// withdraw ends the promise if the voter holds it.
func (p *promise) withdraw(voter string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.holder == voter {
		p.expiry = time.Time{}
	}
}
