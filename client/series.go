package client

import (
	"crypto/rand"
	"errors"
	"strconv"
	"sync"
)

// series gives idempotency keys to writes that follow each other. The cluster remembers only the last
// write of a series, so a series must have one write at a time.
type series struct {
	id     string
	number uint64 // of the last write
}

// nextKey returns the idempotency key for a new write. Its random end tells the write from an equal
// one of a process that was cloned with this series.
func (s *series) nextKey() string {
	s.number++
	return "dengine-series:" + s.id + ":" + strconv.FormatUint(s.number, 10) + ":" + rand.Text()[:10]
}

// seriesPool has the series that no write uses now. A sync.Pool would drop them at garbage
// collections, and each new series takes room in the cluster.
type seriesPool struct {
	mu   sync.Mutex
	idle []*series
}

// idleSeries belongs to the process, so that a program may also make a Client for each write.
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

// put returns a series to the pool after its write has ended with err. That includes an unknown outcome,
// so that an outage starts no new series: the next write makes the cluster refuse late copies.
func (p *seriesPool) put(s *series, err error) {
	if refused, ok := errors.AsType[*Error](err); ok && refused.Code == "idempotency_key_reused" {
		return // a clone of this process uses the series too
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, s)
}
