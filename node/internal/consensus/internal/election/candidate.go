package election

import (
	"sync"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// otherCandidate is another voter that has reported that it may still win. A second election would
// discard the votes that are on their way, so this node neither calls one nor supports one meanwhile. That
// also holds back the voters that cannot reach the candidate themselves. The zero value awaits none.
type otherCandidate struct {
	mu         sync.Mutex
	id         string
	reportedAt time.Time
}

// noteCandidate records whether a voter may still win, as its poll or its response has reported.
func (e *Elections) noteCandidate(voter string, mayWin bool) {
	awaited := e.awaitedCandidate()
	c := &e.awaited
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case mayWin && (awaited == "" || awaited == voter):
		c.id = voter
		c.reportedAt = clock.Now()
	case !mayWin && c.id == voter:
		c.id = ""
	}
}

// awaitedCandidate returns the id of the candidate that this node waits for, or "". A report counts for an
// election timeout, or until the next append of a leader.
func (e *Elections) awaitedCandidate() string {
	lastAppend := e.cfg.PeerProgress.LastAppend().At
	c := &e.awaited
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.reportedAt) >= e.timeouts.Election || c.reportedAt.Before(lastAppend) {
		return ""
	}
	return c.id
}
