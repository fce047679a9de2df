package pool

import (
	"cmp"
	"time"
)

// cautionPeriod is how long a pool stops trusting Limits.SafeIdleTime once its backend has closed a
// connection sooner. A restart of the backend looks the same, so the caution must end.
const cautionPeriod = time.Hour

// isReusable reports whether conn is still open, and the backend is not about to close it for being idle.
func (p *Pool) isReusable(conn *Conn, isFinal bool) bool {
	return p.checkAlive(conn) && !p.mayCloseSoon(conn, isFinal)
}

// checkAlive is like Conn.isAlive, but also learns from a close.
func (p *Pool) checkAlive(conn *Conn) bool {
	alive := conn.isAlive()
	if !alive {
		p.RecordClose(conn)
	}
	return alive
}

// RecordClose notes that the backend has closed conn since its last response.
func (p *Pool) RecordClose(conn *Conn) {
	idle := time.Since(conn.answered)
	if conn.announcedTimeout == 0 && idle >= p.cautiousIdleTime() && idle < p.safeIdleTime+privateSweepInterval {
		p.closedSoonAt.Store(new(time.Now()))
	}
}

// cautiousIdleTime replaces Limits.SafeIdleTime during cautionPeriod. By default, it is half of a timeout
// of one second.
func (p *Pool) cautiousIdleTime() time.Duration { return p.safeIdleTime * 2 / 5 }

// mayCloseSoon reports whether half of the backend's idle timeout has passed. The other half allows for the
// time that the response and the next request spend in transit. If the backend has not announced a timeout,
// only a final request is limited, by Limits.SafeIdleTime.
func (p *Pool) mayCloseSoon(conn *Conn, isFinal bool) bool {
	if conn.announcedTimeout == 0 && !isFinal {
		return false
	}

	assumed := p.safeIdleTime
	if at := p.closedSoonAt.Load(); at != nil && time.Since(*at) < cautionPeriod {
		assumed = p.cautiousIdleTime()
	}
	return time.Since(conn.answered) >= cmp.Or(conn.announcedTimeout/2, assumed)
}
