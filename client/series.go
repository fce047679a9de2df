package client

import (
	"crypto/rand"
	"errors"
	"strconv"
	"sync"
)

// series generates idempotency keys for consecutive writes. The cluster remembers only the last write
// in a series, so a series must have at most one write in flight.
type series struct {
	id     string
	number uint64 // of the last write
}

// nextKey returns the idempotency key for a new write. Its random suffix distinguishes the write from
// an identical one made by a clone of this process.
func (s *series) nextKey() string {
	s.number++
	return "dengine-series:" + s.id + ":" + strconv.FormatUint(s.number, 10) + ":" + rand.Text()[:10]
}

// seriesPool holds the idle series. A sync.Pool would drop them during garbage collection, and each new
// series takes up space in the cluster.
type seriesPool struct {
	mu   sync.Mutex
	idle []*series
}

// idleSeries is process-wide, so series are reused even if an application creates a Client for each
// write.
var idleSeries seriesPool

// take returns the series that was used last, or a new one.
func (p *seriesPool) take() *series {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) == 0 {
		return &series{id: rand.Text()}
	}
	s := p.idle[len(p.idle)-1]
	p.idle = p.idle[:len(p.idle)-1]
	return s
}

// put returns a series to the pool after its write has finished with err. That includes an unknown
// outcome, so that an outage does not create new series: the next write makes the cluster refuse late
// copies.
func (p *seriesPool) put(s *series, err error) {
	if refused, ok := errors.AsType[*Error](err); ok && refused.Code == "idempotency_key_reused" {
		return // a clone of this process uses the series too
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, s)
}
