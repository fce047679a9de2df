package sim

import (
	"context"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
)

// A fault is a failure that a schedule can inject. The victim is always a running member.
type fault struct {
	name   string
	inject func(s *schedule, victim int)
}

// instantFaults take no virtual time to inject, so they can also be triggered by an event.
var instantFaults = []fault{
	{"kill", func(s *schedule, victim int) { s.kill(victim) }},
	{"kill all", func(s *schedule, _ int) { s.kill(s.running()...) }},
	{"dead host", func(s *schedule, victim int) { s.killHost(victim) }},
	{"pause", func(s *schedule, victim int) { s.pause(victim, s.randDuration(0, 4*time.Second)) }},
	{"isolate", func(s *schedule, victim int) { s.partition(victim, s.members...) }},
	{"cut one link", func(s *schedule, victim int) { s.partition(victim, s.pick(without(s.members, victim))) }},
	{"cut one way", func(s *schedule, victim int) { s.cut(victim, s.members...) }},
	{"split", func(s *schedule, victim int) {
		minority, majority := s.split(victim)
		for _, i := range minority {
			s.partition(i, majority...)
		}
	}},
	// To the majority this looks like a crash, so it elects a new leader while the old one is still
	// active.
	{"split by a firewall", func(s *schedule, victim int) {
		s.lastExit.Store(time.Now().UnixNano())
		minority, majority := s.split(victim)
		for _, i := range minority {
			for _, other := range majority {
				s.refuse(i, other)
				s.refuse(other, i)
				s.resetFrom(i, other)
				s.resetFrom(other, i)
			}
		}
	}},
	{"lose large packets", func(s *schedule, victim int) { s.dropLarge(victim, s.members...) }},
	{"reset connections", func(s *schedule, victim int) { s.reset(victim) }},
	{"blackhole connections", func(s *schedule, victim int) { s.blackhole(victim) }},
	{"hung disk", func(s *schedule, victim int) { s.hosts[victim].diskHung.Store(true) }},
	{"transfer", (*schedule).transfer},
}

// faults can be injected at any time.
var faults = slices.Concat(instantFaults, []fault{
	{"immediate restart", (*schedule).restart},
	{"restart loop", func(s *schedule, victim int) {
		for range 2 + s.rng.IntN(4) {
			s.restart(victim)
			time.Sleep(s.randDuration(0, 300*ms))
		}
	}},
	{"stop", func(s *schedule, victim int) { _ = s.stop(victim) }}, // returns an error if the disk is hung
	{"slow state machine", func(s *schedule, victim int) {
		s.hosts[victim].process.delayApply(s.randDuration(0, 3*time.Second))
	}},
})

// faultsUnderLoad are injected while many writes are in flight. They expect a cluster that is
// accepting writes.
var faultsUnderLoad = []fault{
	{"burst of writes", (*schedule).burst},
	{"burst of writes and a fault", func(s *schedule, victim int) {
		s.burst(s.pick(s.running()))
		time.Sleep(s.randDuration(0, 200*ms))
		s.injectOn(victim, instantFaults)
	}},
	{"burst of writes and two faults", func(s *schedule, victim int) {
		s.injectOn(victim, instantFaults)
		if running := s.running(); len(running) > 0 {
			s.burst(s.pick(running))
			time.Sleep(s.randDuration(0, 1500*ms))
			s.injectOneOf(instantFaults)
		}
	}},
	{"forwarded writes lose their connection", func(s *schedule, _ int) {
		leader := s.leader()
		follower := s.pick(without(s.running(), leader))
		s.burst(follower)
		for range 3 {
			time.Sleep(s.randDuration(0, 100*ms))
			s.resetFrom(follower, leader)
		}
	}},
}

// injectUnderLoad repairs the cluster and injects one of faultsUnderLoad. It temporarily gives each
// fast disk a random latency so that entries stay in flight for a while.
func (s *schedule) injectUnderLoad() {
	s.healNetworkAndDisks()
	s.start(without(s.members, s.running()...)...)
	s.timeNextWrite(2 * time.Second)

	for _, i := range s.members {
		before := time.Duration(s.hosts[i].diskLatency.Load())
		defer s.setDiskLatency(before, i)
		s.setDiskLatency(max(before, s.randDuration(0, 200*ms)), i)
	}

	s.injectOneOf(faultsUnderLoad)
	time.Sleep(500 * ms)
}

func (s *schedule) restart(host int) {
	s.kill(host)
	s.start(host)
}

func (s *schedule) transfer(host int) {
	n := s.node(host)
	s.background.Go(func() { _ = n.Group.TransferLeadership(s.ctx, "") })
}

func (s *schedule) burst(host int) {
	c := s.client.fork()
	n := s.node(host)
	s.background.Go(func() { c.burst(host, n) })
}

// split divides the members into a majority and the largest possible minority, with host in the
// minority.
func (s *schedule) split(host int) (minority, majority []int) {
	minority = []int{host}
	for len(minority) < (len(s.members)-1)/2 {
		minority = append(minority, s.pick(without(s.members, minority...)))
	}
	return minority, without(s.members, minority...)
}

// An event is a point in a node's execution where a fault is especially likely to do harm.
type event string

const (
	wroteVote         event = "a vote"
	wonElection       event = "an election"
	storedEntries     event = "an append"
	storedMembers     event = "a membership change"
	committedEntries  event = "a commit"
	deletedEntries    event = "a log truncation"
	installedSnapshot event = "a snapshot"
)

// A trap blocks the first node to reach an event until a fault has been injected.
type trap struct {
	event    event
	caught   chan int // receives the blocked node's host
	released chan struct{}
}

// setTrap sets a trap for the next occurrence of e. The caller must close released once a node has
// been caught.
func (c *cluster) setTrap(e event) *trap {
	t := &trap{event: e, caught: make(chan int, 1), released: make(chan struct{})}
	c.trap.Store(t)
	return t
}

// awaitCaught waits for t to catch a node and returns the node's host.
func (c *cluster) awaitCaught(t *trap) int {
	c.t.Helper()
	select {
	case host := <-t.caught:
		return host
	case <-time.After(slowLimit):
		c.trap.Store(nil)
		c.t.Fatalf("timed out after %v waiting for %s", slowLimit, t.event)
		return 0
	}
}

// onEvent is called when p reaches e. It blocks if a trap is set for that event.
func (c *cluster) onEvent(e event, p *process) {
	t := c.trap.Load()
	if t != nil && t.event == e && !p.hasExited() && c.trap.CompareAndSwap(t, nil) {
		t.caught <- p.host
		<-t.released
	}
}

// triggeredFaults provoke an event and then inject a fault on the node where it occurs.
var triggeredFaults = []fault{
	{"triggered by a vote", func(s *schedule, _ int) { s.injectOnEvent(wroteVote, s.replaceLeader) }},
	{"triggered by an election", func(s *schedule, _ int) { s.injectOnEvent(wonElection, s.replaceLeader) }},
	{"triggered by an append", func(s *schedule, victim int) { s.injectOnEvent(storedEntries, func() { s.burst(victim) }) }},
	{"triggered by a commit", func(s *schedule, victim int) { s.injectOnEvent(committedEntries, func() { s.burst(victim) }) }},
	{"triggered by a log truncation", func(s *schedule, _ int) { s.injectOnEvent(deletedEntries, s.healNetworkAndDisks) }},
	{"triggered by a snapshot", func(s *schedule, victim int) {
		s.partition(victim, s.members...)
		time.Sleep(4 * time.Second)
		s.injectOnEvent(installedSnapshot, s.healNetworkAndDisks)
	}},
}

func (s *schedule) replaceLeader() {
	switch leader := s.leader(); {
	case leader < 0:
		s.healNetworkAndDisks()
	case s.rng.IntN(2) == 0:
		s.transfer(leader)
	default:
		s.kill(leader)
	}
}

// injectOnEvent calls provoke and injects a fault at the next occurrence of e, giving up if there
// is none soon. The victim is often killed and restarted immediately, so that it is back in time
// for the rest of the same election or append.
func (s *schedule) injectOnEvent(e event, provoke func()) {
	provoke()
	t := s.setTrap(e)

	var victim int
	select {
	case victim = <-t.caught:
	case <-time.After(3 * time.Second):
		if s.trap.CompareAndSwap(t, nil) {
			return
		}
		victim = <-t.caught
	}

	s.logf("caught %s at %s", nodeName(victim), e)
	s.covered.add("faults triggered by "+string(e), 1)
	if s.rng.IntN(3) > 0 {
		s.injectOn(victim, instantFaults)
		close(t.released)
		return
	}

	s.kill(victim)
	close(t.released)
	s.start(victim)
}

// changesDuringFaults start a membership change without waiting for it. finishChange waits once the
// faults are over.
var changesDuringFaults = []fault{
	{"grow during faults", func(s *schedule, _ int) { s.injectOnEvent(storedMembers, s.addSpare) }},
	{"remove during faults", func(s *schedule, victim int) { s.injectOnEvent(storedMembers, func() { s.remove(victim) }) }},
	{"grow and remove during faults", func(s *schedule, victim int) {
		s.addSpare()
		time.Sleep(s.randDuration(0, time.Second))
		s.injectOnEvent(storedMembers, func() { s.remove(victim) })
	}},
	{"wiped directory during faults", func(s *schedule, victim int) {
		s.wipe(victim)
		s.injectOnEvent(storedMembers, func() { s.start(victim) })
	}},
}

func (s *schedule) addSpare() {
	s.start(s.spareHost())
	s.members = append(s.members, s.spareHost())
}

// remove tries to remove a member in the background, retrying on random nodes until it succeeds.
// The removed node is left running.
func (s *schedule) remove(host int) {
	s.removing = []int{host}
	c := s.client.fork()
	s.background.Go(func() {
		c.repeat(time.Second, func() {
			if _, n := c.anyNode(false); n != nil && !s.removed.Load() {
				ctx, cancel := context.WithTimeout(s.ctx, 5*time.Second)
				defer cancel()
				err := n.Group.RemoveMember(ctx, nodeName(host))
				s.removed.Store(err == nil || consensus.ChangeCode(err) == "not_a_member")
			}
		})
	})
}

// finishChange waits for any pending removal to complete and kills the removed node.
func (s *schedule) finishChange() {
	for _, host := range s.removing {
		s.await(slowLimit, "the removal of "+nodeName(host), s.removed.Load)
		s.kill(host)
		s.members = without(s.members, host)
	}
}
