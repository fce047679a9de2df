package main

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// contenders is the number of separate clients that compete for one lock.
const contenders = 64

var (
	ourContended  = benchmark.Key{System: ourSeparate, Workload: "contended lock", Connections: contenders}
	etcdContended = benchmark.Key{System: etcdSeparate, Workload: "contended lock", Connections: contenders}
)

func contendedLockTargets() []benchmark.Target {
	return []benchmark.Target{
		{Name: "contended lock, separate clients / etcd's", Subject: ourContended, Baseline: etcdContended, Metric: benchmark.PerSecond},
		{Name: "contended lock, requests per hand-over", Subject: ourContended, Metric: benchmark.HandOver, AtMost: 15},
		{Name: "contended lock, longest wait", Subject: ourContended, Metric: benchmark.LongestWait, AtMost: 3 * contenders},
		{Name: "contended lock, etcd's longest wait", Subject: etcdContended, Metric: benchmark.LongestWait},
		{Name: "contended lock, fairness", Subject: ourContended, Metric: benchmark.Fairness},
		{Name: "contended lock, etcd's fairness", Subject: etcdContended, Metric: benchmark.Fairness},
	}
}

// measureContendedLock runs one round in which all clients repeatedly acquire the same lock.
func measureContendedLock(b *bench, t harness.T) {
	b.window.WarmUp = 250 * time.Millisecond
	e := startEtcd(t)
	d := startDengine(t, harness.Options{})

	ours := func() {
		var c contest
		m := d.clientLoad(t, ourContended, contenders, func(db *client.Client, _ string) call {
			return c.enter(func(work func()) call { return dengineLocked(db, "contended", work) })
		})
		c.measure(b, t, withBalancer{d}, m, d.requests)
	}
	theirs := func() {
		var c contest
		m := e.clientLoad(t, etcdContended, contenders, func(db *clientv3.Client, _ string) call {
			return c.enter(func(work func()) call { return etcdLocked(db, "contended", work) })
		})
		c.measure(b, t, e, m, func() float64 { return 0 })
	}

	b.add(interleave(b, []func(){ours, theirs}, func(turn func()) { turn() }))
}

// A contest records how clients share a lock.
type contest struct {
	handOvers atomic.Int64
	scores    []*score
}

// A score belongs to one client's goroutine.
type score struct {
	acquisitions int64
	longestWait  int64 // in hand-overs, including the one to this client
}

// enter adds a client, and returns its call. locked must return a call that runs work while
// holding the lock.
func (c *contest) enter(locked func(work func()) call) call {
	s := new(score)
	c.scores = append(c.scores, s)

	var start int64
	do := locked(func() {
		s.acquisitions++
		s.longestWait = max(s.longestWait, c.handOvers.Add(1)-start)
	})
	return func(ctx context.Context) error {
		start = c.handOvers.Load()
		return do(ctx)
	}
}

// measure is like bench.measure, but also records the contest's results. They include the warm-up
// and the calls that finish late, so that a starved client cannot go unnoticed. requests returns
// the number of requests so far.
func (c *contest) measure(b *bench, t harness.T, servers cluster, m measurement, requests func() float64) {
	t.Helper()
	defer m.close()

	// Discard the calls that opened the connections.
	c.handOvers.Store(0)
	for _, s := range c.scores {
		*s = score{}
	}

	before := requests()
	sample, _, err := b.window.Measure(procstat.New(servers.pids()...), m.Load)
	if err := errors.Join(err, servers.checkLeader(t)); err != nil {
		b.fail(t, m.Key, err)
		return
	}

	sample.HandOver = (requests() - before) / float64(c.handOvers.Load())
	sample.Fairness, sample.LongestWait = c.results()
	b.record(t, m.Key, sample)
}

// results returns Jain's fairness index of the acquisitions, and the longest wait of any client.
func (c *contest) results() (fairness, longestWait float64) {
	var sum, squares float64
	for _, s := range c.scores {
		sum += float64(s.acquisitions)
		squares += float64(s.acquisitions * s.acquisitions)
		longestWait = max(longestWait, float64(s.longestWait))
	}
	return sum * sum / (float64(len(c.scores)) * squares), longestWait
}

// requests returns the number of requests that the balancer has served.
func (d *dengine) requests() (total float64) {
	metrics, err := d.Metrics(d.LB, harness.WaitTimeout)
	if err != nil {
		d.T.Fatal(err)
	}
	for name, n := range metrics {
		if strings.HasPrefix(name, "dengine_lb_requests_total{") {
			total += n
		}
	}
	return total
}
