package sim

import (
	"context"
	"slices"
	"time"

	"github.com/dengine/dengine/node/internal/consensus"
)

// fault is something that may happen to a cluster. victim is a running member.
type fault struct {
	name   string
	strike func(s *schedule, victim int)
}

// suddenFaults take no time, so they can also strike at an event.
var suddenFaults = []fault{
	{"kill", func(s *schedule, victim int) { s.kill(victim) }},
	{"kill all", func(s *schedule, _ int) { s.kill(s.running()...) }},
	{"dead host", func(s *schedule, victim int) { s.killHost(victim) }},
	{"pause", func(s *schedule, victim int) { s.pause(victim, s.between(0, 4*time.Second)) }},
	{"cut off", func(s *schedule, victim int) { s.separate(victim, s.members...) }},
	{"cut one link", func(s *schedule, victim int) { s.separate(victim, s.pick(without(s.members, victim))) }},
	{"cut one way", func(s *schedule, victim int) { s.cut(victim, s.members...) }},
	{"split", func(s *schedule, victim int) {
		minority, majority := s.split(victim)
		for _, i := range minority {
			s.separate(i, majority...)
		}
	}},
	// The majority takes the others for crashed, and elects a leader while the old one still leads.
	{"split by a firewall", func(s *schedule, victim int) {
		s.lastEnd.Store(time.Now().UnixNano())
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
	{"forget connections", func(s *schedule, victim int) { s.forget(victim) }},
	{"hung disk", func(s *schedule, victim int) { s.hosts[victim].isHung.Store(true) }},
	{"transfer", (*schedule).transfer},
}

// faults may happen at any moment.
var faults = slices.Concat(suddenFaults, []fault{
	{"restart at once", (*schedule).restart},
	{"restart loop", func(s *schedule, victim int) {
		for range 2 + s.random.IntN(4) {
			s.restart(victim)
			time.Sleep(s.between(0, 300*ms))
		}
	}},
	{"stop", func(s *schedule, victim int) { _ = s.stop(victim) }}, // fails if its disk hangs
	{"slow state machine", func(s *schedule, victim int) { s.hosts[victim].process.delayApply(s.between(0, 3*time.Second)) }},
})

// faultsUnderLoad strike while many writes are on their way. They begin in a cluster that takes writes.
var faultsUnderLoad = []fault{
	{"burst of writes", (*schedule).burst},
	{"burst of writes and a fault", func(s *schedule, victim int) {
		s.burst(s.pick(s.running()))
		time.Sleep(s.between(0, 200*ms))
		s.strikeAt(victim, suddenFaults)
	}},
	{"burst of writes and two faults", func(s *schedule, victim int) {
		s.strikeAt(victim, suddenFaults)
		if running := s.running(); len(running) > 0 {
			s.burst(s.pick(running))
			time.Sleep(s.between(0, 1500*ms))
			s.strikeOneOf(suddenFaults)
		}
	}},
	{"forwarded writes lose their connection", func(s *schedule, _ int) {
		leader := s.leader()
		follower := s.pick(without(s.running(), leader))
		s.burst(follower)
		for range 3 {
			time.Sleep(s.between(0, 100*ms))
			s.resetFrom(follower, leader)
		}
	}},
}

// strikeUnderLoad repairs the cluster, and causes one of faultsUnderLoad. Meanwhile, each fast disk has
// another speed, so that entries are on their way for a while.
func (s *schedule) strikeUnderLoad() {
	s.endCutsAndHangs()
	s.start(without(s.members, s.running()...)...)
	s.nextWrite(2 * time.Second)
	for _, i := range s.members {
		before := time.Duration(s.hosts[i].fsync.Load())
		defer s.slowDisks(before, i)
		s.slowDisks(max(before, s.between(0, 200*ms)), i)
	}
	s.strikeOneOf(faultsUnderLoad)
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

// split returns the largest minority of the members, with a certain host in it, and the others.
func (s *schedule) split(host int) (minority, majority []int) {
	minority = []int{host}
	for len(minority) < (len(s.members)-1)/2 {
		minority = append(minority, s.pick(without(s.members, minority...)))
	}
	return minority, without(s.members, minority...)
}

// event is a step of a node after which a fault is most likely to do harm.
type event string

const (
	wroteVote         event = "a vote"
	wonElection       event = "an election"
	storedEntries     event = "an append"
	storedMembers     event = "a change of members"
	committedEntries  event = "a commit"
	removesEntries    event = "a removal of entries"
	installedSnapshot event = "a snapshot"
)

// trap holds the first node at which an event happens, until a fault has struck.
type trap struct {
	event    event
	caught   chan int // receives the host
	released chan struct{}
}

// happens is called by a process at an event.
func (c *cluster) happens(e event, p *process) {
	t := c.trap.Load()
	if t != nil && t.event == e && !p.hasEnded() && c.trap.CompareAndSwap(t, nil) {
		t.caught <- p.host
		<-t.released
	}
}

// ambushes bring about an event, and strike the node at which it happens.
var ambushes = []fault{
	{"ambush at a vote", func(s *schedule, _ int) { s.ambush(wroteVote, s.replaceLeader) }},
	{"ambush at an election", func(s *schedule, _ int) { s.ambush(wonElection, s.replaceLeader) }},
	{"ambush at an append", func(s *schedule, victim int) { s.ambush(storedEntries, func() { s.burst(victim) }) }},
	{"ambush at a commit", func(s *schedule, victim int) { s.ambush(committedEntries, func() { s.burst(victim) }) }},
	{"ambush at a removal of entries", func(s *schedule, _ int) { s.ambush(removesEntries, s.endCutsAndHangs) }},
	{"ambush at a snapshot", func(s *schedule, victim int) {
		s.separate(victim, s.members...)
		time.Sleep(4 * time.Second)
		s.ambush(installedSnapshot, s.endCutsAndHangs)
	}},
}

func (s *schedule) replaceLeader() {
	switch leader := s.leader(); {
	case leader < 0:
		s.endCutsAndHangs()
	case s.random.IntN(2) == 0:
		s.transfer(leader)
	default:
		s.kill(leader)
	}
}

// ambush calls provoke, and lets a fault strike at the next event of a kind, if that comes soon. A node
// that it kills often starts again at once, so that it meets the rest of the same election or append.
func (s *schedule) ambush(e event, provoke func()) {
	provoke()
	t := &trap{event: e, caught: make(chan int, 1), released: make(chan struct{})}
	s.trap.Store(t)
	var victim int
	select {
	case victim = <-t.caught:
	case <-time.After(3 * time.Second):
		if s.trap.CompareAndSwap(t, nil) {
			return
		}
		victim = <-t.caught
	}
	s.note("caught %s at %s", name(victim), e)
	s.covered.add("faults that struck at "+string(e), 1)
	if s.random.IntN(3) > 0 {
		s.strikeAt(victim, suddenFaults)
		close(t.released)
		return
	}
	s.kill(victim)
	close(t.released)
	s.start(victim)
}

// changesAmidFaults do not wait for their end. finishChange does that after the faults.
var changesAmidFaults = []fault{
	{"grow amid faults", func(s *schedule, _ int) { s.ambush(storedMembers, s.addNewcomer) }},
	{"remove amid faults", func(s *schedule, victim int) { s.ambush(storedMembers, func() { s.remove(victim) }) }},
	{"grow and remove amid faults", func(s *schedule, victim int) {
		s.addNewcomer()
		time.Sleep(s.between(0, time.Second))
		s.ambush(storedMembers, func() { s.remove(victim) })
	}},
	{"emptied directory amid faults", func(s *schedule, victim int) {
		s.wipe(victim)
		s.ambush(storedMembers, func() { s.start(victim) })
	}},
}

func (s *schedule) addNewcomer() {
	s.start(s.newcomer())
	s.members = append(s.members, s.newcomer())
}

// remove asks one node after the other to remove a member, until that has succeeded. The member goes on running.
func (s *schedule) remove(host int) {
	s.leaving = []int{host}
	c := s.client.fork()
	s.background.Go(func() {
		c.repeat(time.Second, func() {
			if _, n := c.anyNode(false); n != nil && !s.hasLeft.Load() {
				ctx, cancel := context.WithTimeout(s.ctx, 5*time.Second)
				defer cancel()
				err := n.Group.RemoveMember(ctx, name(host))
				s.hasLeft.Store(err == nil || consensus.ChangeCode(err) == "not_a_member")
			}
		})
	})
}

// finishChange waits for the removal of a member, and ends its node.
func (s *schedule) finishChange() {
	for _, host := range s.leaving {
		s.await(slowLimit, "the removal of "+name(host), s.hasLeft.Load)
		s.kill(host)
		s.members = without(s.members, host)
	}
}
