// Package redis is the arbiter for Redis and Valkey, whose replies to INFO prove more than their claims do.
// "Which Redis server is the primary" in docs/internals/balancer.md explains the rules.
package redis

import (
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
)

// An Arbiter chooses the primary by the evidence in the checks. The settings don't say which service they
// are for, so it leaves decisions to its fallback unless there is evidence.
type Arbiter struct {
	arbiter.Arbiter // the fallback
	group           group
}

// New returns an Arbiter that knows nothing yet.
func New(fallback arbiter.Arbiter) *Arbiter {
	return &Arbiter{Arbiter: fallback, group: group{servers: make(arbiter.PerBackend[server])}}
}

// Update implements arbiter.Arbiter.
func (a *Arbiter) Update(r arbiter.Roster) {
	a.group.Roster = r
	a.Arbiter.Update(r)
}

// Observe implements arbiter.Arbiter.
func (a *Arbiter) Observe(be arbiter.Backend, o healthcheck.Observation, now time.Time) bool {
	changed := a.group.observe(be, o, now) // even a repeated answer can show that a replica has missed no promotion
	return a.Arbiter.Observe(be, o, now) || changed
}

// Decide implements arbiter.Arbiter.
func (a *Arbiter) Decide(old *arbiter.Decision, now time.Time) *arbiter.Decision {
	decide := a.Arbiter.Decide
	if a.group.refresh(now) {
		decide = a.group.decide
	}

	d := decide(old, now)
	holdForFirstReplica(d, now)
	return d
}

// firstReplicaTime is how long a new leader's first replica may take to connect. Redis needs about a second.
const firstReplicaTime = 3 * time.Second

// holdForFirstReplica holds new writers while a new leader would reject writes, but will probably accept
// them soon. If no replica turns up, clients get to see its errors, and can still read.
func holdForFirstReplica(d *arbiter.Decision, now time.Time) {
	lacksReplicas := d.LeaderIndex >= 0 && d.Leader().Observation().Evidence.LacksReplicas
	d.HoldsWriters = lacksReplicas && !d.Reached(d.LeaderSince.Add(firstReplicaTime), now)
}
