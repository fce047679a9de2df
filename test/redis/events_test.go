package redis_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/redis"
)

type eventKind string

const (
	kill            eventKind = "kill"
	quickRestart    eventKind = "quick restart"
	stall           eventKind = "stall"
	switchover      eventKind = "switchover"
	balancerRestart eventKind = "restart of the balancer"
)

// A replicaOf says what a server's settings contain when it starts again.
type replicaOf string

const (
	sentinelsReplicaOf replicaOf = "with the role that Sentinel wrote"
	noReplicaOf        replicaOf = "without replicaof"
	oldReplicaOf       replicaOf = "with an old replicaof"
)

// An event is something that happens to the cluster or the balancer.
type event struct {
	kind     eventKind
	target   int           // 0 for the primary and 1 or 2 for a replica, as they were when Sentinel last settled
	duration time.Duration // of a kill or a stall; Sentinel reacts after 2 s

	replicaOf   replicaOf // empty unless a server restarts
	keepsData   bool      // the server saves a snapshot before it stops; otherwise, it comes back empty
	coordinated bool      // a switchover uses COORDINATED if Sentinel has it
}

func pick[V any](r *rand.Rand, choices ...V) V { return choices[r.IntN(len(choices))] }

func randomEvent(r *rand.Rand) event {
	e := event{kind: pick(r, kill, kill, quickRestart, quickRestart, quickRestart, stall, stall, switchover, switchover, balancerRestart, balancerRestart)}
	switch e.kind {
	case switchover:
		e.coordinated = pick(r, true, false)
		return e
	case balancerRestart:
		return e
	case kill, stall:
		e.duration = time.Duration(200+r.IntN(4300)) * time.Millisecond
	}

	e.target = pick(r, 0, 0, 1, 2)
	if e.kind != stall {
		e.replicaOf = pick(r, sentinelsReplicaOf, noReplicaOf, noReplicaOf, oldReplicaOf)
		e.keepsData = pick(r, true, false)
	}
	return e
}

func (e event) String() string {
	if e.kind == switchover || e.kind == balancerRestart || scenarios[e.kind] != nil {
		return string(e.kind)
	}

	text := fmt.Sprintf("%s of %s", e.kind, []string{"the primary", "replica 1", "replica 2"}[e.target])
	if e.duration > 0 {
		text += fmt.Sprint(" for ", e.duration)
	}
	if e.replicaOf != "" {
		text += fmt.Sprintf(", %s, keeping its data: %t", e.replicaOf, e.keepsData)
	}
	return text
}

// An episode is one or two events, after which Sentinel gets time to settle.
type episode struct {
	events   []event
	overlaps bool          // the second event begins before the first one ends
	gap      time.Duration // before the second event
}

// randomEpisodes returns episodes that have n events in all. Odd seeds mix in scenarios.
func randomEpisodes(seed uint64, n int) (episodes []episode) {
	r := rand.New(rand.NewPCG(seed, 0))
	mix := rand.New(rand.NewPCG(seed, 1))
	for n > 0 {
		if seed%2 == 1 && mix.IntN(2) == 0 {
			episodes = append(episodes, episode{events: []event{{kind: pick(mix, slices.Sorted(maps.Keys(scenarios))...)}}})
			n--
			continue
		}

		ep := episode{events: []event{randomEvent(r)}, gap: time.Duration(r.IntN(600)) * time.Millisecond}
		if next := randomEvent(r); n > 1 && isDecidable(ep.events[0], next) {
			ep.events = append(ep.events, next)
			sameServer := next.kind != switchover && next.kind != balancerRestart && next.target == ep.events[0].target
			ep.overlaps = pick(r, true, false) && ep.events[0].duration > 0 && !sameServer
		}

		episodes = append(episodes, ep)
		n -= len(ep.events)
	}
	return episodes
}

// isDecidable reports whether the servers still show which one Sentinel names after both events. They
// don't if that server restarts as a replica of one that calls itself a primary, which is also how an
// aborted failover looks. An old replicaof is therefore not combined with another event that hits the primary.
func isDecidable(a, b event) bool {
	if a.kind == balancerRestart || b.kind == balancerRestart {
		return true
	}
	hasOldReplicaOf := a.replicaOf == oldReplicaOf || b.replicaOf == oldReplicaOf
	return !hasOldReplicaOf || (a.target != 0 && b.target != 0)
}

// play makes an episode happen. servers has the primary first.
func (h *history) play(ep episode, servers []*harness.Process) {
	h.t.Helper()
	end := h.begin(ep.events[0], servers)
	if len(ep.events) == 1 {
		end()
		return
	}

	if !ep.overlaps {
		end()
	}
	time.Sleep(ep.gap)
	endSecond := h.begin(ep.events[1], servers)
	if ep.overlaps {
		end()
	}
	endSecond()
}

// begin starts an event. The function that it returns waits for the event's duration to pass, and ends it.
func (h *history) begin(e event, servers []*harness.Process) (end func()) {
	h.t.Helper()
	server, timer := servers[e.target], time.After(e.duration)
	h.note("%v (the primary was %s, and the replicas %s and %s)", e, servers[0].Name, servers[1].Name, servers[2].Name)

	switch e.kind {
	case kill:
		h.stop(e, servers)
		return func() {
			<-timer
			h.start(server)
		}
	case stall:
		server.Signal(syscall.SIGSTOP)
		return func() {
			<-timer
			h.note("%s wakes", server.Name)
			server.Signal(syscall.SIGCONT)
		}
	case quickRestart:
		h.restartBetweenChecks(e, servers)
	case switchover:
		h.switchOver(e)
	case balancerRestart:
		h.restartBalancer()
	default:
		scenarios[e.kind](h, servers)
	}
	return func() {}
}

func (h *history) start(p *harness.Process) {
	h.t.Helper()
	h.note("%s starts", p.Name)
	p.Start()
	harness.WaitForPort(h.t, p.Name, p.HTTP)
}

func (h *history) restartBalancer() {
	h.t.Helper()
	h.balancer.Kill()
	h.start(h.balancer)
}

// stop kills e's server, and prepares its next start.
func (h *history) stop(e event, servers []*harness.Process) {
	h.t.Helper()
	server := servers[e.target]
	if e.keepsData {
		_, _ = redis.Do(server.HTTP, "SAVE") // during a sync, it refuses and keeps its last snapshot
	}
	server.Kill()
	if !e.keepsData {
		h.cluster.RemoveData(server)
	}

	switch e.replicaOf {
	case noReplicaOf:
		h.cluster.SetReplicaOf(server, nil)
	case oldReplicaOf:
		h.cluster.SetReplicaOf(server, servers[e.target%2+1]) // a replica other than itself
	}
}

// restartBetweenChecks pauses the balancer, so that it misses the restart on a slow machine too.
func (h *history) restartBetweenChecks(e event, servers []*harness.Process) {
	h.t.Helper()
	h.balancer.Signal(syscall.SIGSTOP)
	defer h.balancer.Signal(syscall.SIGCONT)

	h.stop(e, servers)
	h.start(servers[e.target])
}

// switchOver asks for a failover. Sentinel may decline, if one is under way or no replica is fit.
func (h *history) switchOver(e event) {
	sentinel, command := h.cluster.Sentinels[0].HTTP, "SENTINEL FAILOVER "+redis.Group
	if help, _ := redis.Do(sentinel, "SENTINEL HELP"); e.coordinated && strings.Contains(help, "COORDINATED") {
		command += " COORDINATED"
	}

	reply, err := redis.Do(sentinel, command)
	h.note("%s: %q, error %v", command, reply, err)
}
