package main

import (
	"cmp"
	"context"
	"math/rand/v2"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
)

// Names of the events. All but addMember and quickRestart happen to the leader.
const (
	switchover   = "switchover"
	addMember    = "add-member"
	restart      = "restart"
	movedRestart = "moved-restart"
	quickRestart = "quick-restart"
	kill         = "kill"
	freeze       = "freeze"
	deadHost     = "dead-host"
)

// allEvents returns the events in the order of a round. The one that takes longest to repair is last.
func allEvents() []string {
	return []string{switchover, addMember, restart, movedRestart, quickRestart, kill, freeze, deadHost}
}

// A system is a service with a leader, together with one of our recipes for it.
type system struct {
	name       string
	rounds     int  // by default
	needsHosts bool // its members run on simulated hosts
	start      func(harness.T) cluster
}

func allSystems(patroni string) []system {
	return []system{
		{name: "etcd", rounds: 3, start: startEtcdForGRPC},
		{name: "gateway", rounds: 3, start: startEtcdForJSON},
		{name: "redis", rounds: 3, start: startRedis},
		{name: "patroni", rounds: 2, needsHosts: true, start: func(t harness.T) cluster { return startPatroni(t, patroni) }},
	}
}

// has reports whether an event can happen to s.
func (s system) has(event string) bool {
	switch event {
	case deadHost:
		return s.needsHosts
	case movedRestart:
		return s.name == "etcd" || s.name == "gateway"
	case quickRestart:
		return s.name == "redis" // the others never start as a leader
	}
	return true
}

// A cluster is a running system and its proxies.
type cluster interface {
	version() string
	proxies() []proxy

	// prepare repairs what the previous event left behind, waits until the cluster is healthy, and
	// returns the named event. For addMember, it removes a follower, which then joins again without its data.
	prepare(name string) event

	// connect opens a client's session with the proxy at addr.
	connect(ctx context.Context, addr string) (session, error)

	// stored returns the IDs of the writes that the leader has.
	stored() []int64
}

// An event is something that happens to a cluster under load.
type event struct {
	begin func()
	end   func() // brings the former leader back once all clients are writing again; may be nil
}

// A proxy is dengine-lb, or HAProxy with one of its configurations.
type proxy struct{ name, addr string }

// measure makes the chosen events happen to c, and passes each one's results to add.
func (s system) measure(t harness.T, c cluster, o options, add func(*benchmark.Round)) {
	for range cmp.Or(o.rounds, s.rounds) {
		for _, name := range o.events {
			if !s.has(name) {
				continue
			}

			e := c.prepare(name)
			add(benchmark.Together(func(round *benchmark.Round) {
				for i, v := range observe(t, c, e) {
					through := c.proxies()[i].name
					t.Logf("%s, %s: paused for %.0f ms, %.0f failed, %.0f lost%s", name, through,
						v.values[benchmark.Pause], v.values[benchmark.Failed], v.values[benchmark.Lost], v.errors)
					round.Record(benchmark.Key{Endpoint: s.name, Workload: name, System: through}, v.values)
				}
			}))
		}
	}
}

// observe writes through all the proxies during an event, and returns the outcome for each one.
func observe(t harness.T, c cluster, e event) (outcomes []outcome) {
	var loads []*load
	for _, p := range c.proxies() {
		loads = append(loads, startLoad(t, p, c.connect))
	}
	waitForWrites := func(delay time.Duration) {
		since := time.Now().Add(delay)
		for _, l := range loads {
			l.waitForWritesAfter(t, since)
		}
	}

	// Vary the time of the event relative to the health checks.
	waitForWrites(500*time.Millisecond + rand.N(500*time.Millisecond))
	for _, l := range loads {
		l.reset()
	}

	e.begin()
	if e.end != nil {
		waitForWrites(0)
		e.end()
	}
	waitForWrites(1500 * time.Millisecond) // a proxy may yet be fooled by the former leader

	for _, l := range loads {
		l.stop()
	}
	stored := c.stored()
	for _, l := range loads {
		outcomes = append(outcomes, l.outcome(stored))
	}
	return outcomes
}
