package membership_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
)

// This file models a hashicorp/raft cluster whose members are data directories on machines.
// Directories can be lost, set aside, restored and copied. Machines can stop, start and be
// partitioned. Members can join and be replaced, removed and re-added. All membership decisions are
// made by the package under test. A request and its response are modelled as one atomic step.

// rules holds the membership rules under test. Tests disable individual rules to check that the
// model detects the resulting violations.
type rules struct {
	receive   func(membership.Self, membership.Hello) (string, error)
	firstStep func(membership.Directory, map[string]membership.Directory) (membership.Step, string)
	next      func(membership.State) membership.Change
	withhold  func(string, uint64, uint64, []membership.Configuration) int

	byName          bool // identify members by name, as was done before member ids existed
	ownMembers      bool // check candidates against the voter's own configuration, like hashicorp/raft
	overlapping     bool // start a change before the previous one is committed
	olderCopies     bool // accept outdated copies of a directory
	copiesElsewhere bool // accept copies of a directory running at a different address
}

func allRules() rules {
	return rules{
		receive: membership.Receive,
		firstStep: func(self membership.Directory, answers map[string]membership.Directory) (membership.Step, string) {
			return membership.FirstStep(self, answers, true)
		},
		next: membership.Next, withhold: membership.Withhold,
	}
}

type entry struct {
	term, write int // write is 0 unless the entry is a client write
	members     membership.Configuration
}

// directory is a machine's data directory.
type directory struct {
	id, name, cluster string
	term              int
	vote              string
	log               []entry
	runs              []int // a unique id for each time the directory was started
}

type role int

const (
	follower role = iota
	candidate
	leader
)

// A machine is a host with a fixed address. Its data directory can change over time.
type machine struct {
	name      string
	directory *directory
	up        bool
	role      role
	votes     map[string]bool
	match     map[string]int
	commit    int
	first     int // index of the leader's first entry in its term
	setAside  []*directory
	foreign   bool // not at any member's address; used to run copies of directories
}

// A world holds the state of one simulation run.
type world struct {
	rules
	rand     *rand.Rand
	names    []string
	machines []*machine
	at       map[string]*machine
	cut      map[[2]*machine]bool

	latest    map[string][]int // member id -> start history of the last directory started at its address
	closed    map[string]bool
	committed map[string][]entry // keyed by cluster
	acked     map[string]int
	leaders   map[string]*directory

	dead       *machine // set if a leader died right after a membership change, which ends the run
	healed     bool
	leadersDie bool // whether leaders can die right after a membership change
	next       int

	tracing bool
	trace   []string
	wrong   string
}

func (w *world) tracef(format string, a ...any) {
	if w.tracing {
		w.trace = append(w.trace, fmt.Sprintf(format, a...))
	}
}

func (w *world) fail(format string, a ...any) {
	if w.wrong != "" {
		return
	}
	w.wrong = fmt.Sprintf(format, a...)
	if !w.tracing {
		return
	}

	for _, m := range w.machines {
		f := m.directory
		members, _ := f.latest()
		w.tracef("%s has directory %s in cluster %q, %d entries, %d committed, term %d, vote %q, up %t, role %d: %s",
			m.name, f.id, f.cluster, len(f.log), m.commit, f.term, f.vote, m.up, m.role, show(members))
	}
	w.tracef("!! %s", w.wrong)
}

func newWorld(rules rules, seed uint64, tracing bool) *world {
	w := &world{
		rules:      rules,
		tracing:    tracing,
		leadersDie: seed%2 == 0,
		rand:       rand.New(rand.NewPCG(seed, 1)),
		at:         map[string]*machine{},
		cut:        map[[2]*machine]bool{},
		latest:     map[string][]int{},
		closed:     map[string]bool{},
		committed:  map[string][]entry{},
		acked:      map[string]int{},
		leaders:    map[string]*directory{},
	}

	for i := range 3 + 2*w.rand.IntN(2) {
		w.names = append(w.names, fmt.Sprint("n", i+1))
	}
	for _, name := range append(w.names[:len(w.names):len(w.names)], "x") {
		m := &machine{name: name, foreign: name == "x"}
		w.machines = append(w.machines, m)
		w.at[name] = m
		m.directory = w.empty(m)
		if !m.foreign && w.rand.IntN(2) == 0 {
			w.start(m)
		}
	}

	if w.rand.IntN(3) == 0 { // sometimes start from an existing single-node cluster
		w.bootstrap(w.machines[0], membership.Configuration{w.server(w.machines[0])})
	}
	return w
}

func (w *world) nextNumber() int { w.next++; return w.next }

func (w *world) empty(m *machine) *directory {
	f := &directory{id: fmt.Sprint("m", w.nextNumber()), name: m.name}
	if w.byName {
		f.id = m.name
	}
	return f
}

func (w *world) server(m *machine) membership.Server {
	return membership.Server{ID: m.directory.id, Attributes: membership.Attributes{Name: m.name, Raft: m.name}, Voter: true}
}

func (f *directory) latest() (c membership.Configuration, index int) {
	for i := len(f.log) - 1; i >= 0; i-- {
		if f.log[i].members != nil {
			return f.log[i].members, i + 1
		}
	}
	return nil, 0
}

func (f *directory) last() (term, index int) {
	if len(f.log) == 0 {
		return 0, 0
	}
	return f.log[len(f.log)-1].term, len(f.log)
}

func (f *directory) self() membership.Self {
	if len(f.log) == 0 {
		return membership.Self{ID: f.id, Name: f.name}
	}
	return membership.Self{Cluster: f.cluster, ID: f.id, Name: f.name}
}

func (f *directory) add(e entry) { f.log = append(f.log[:len(f.log):len(f.log)], e) }

func (w *world) start(m *machine) {
	f := m.directory
	f.runs = append(f.runs[:len(f.runs):len(f.runs)], w.nextNumber())
	m.up, m.role, m.commit = true, follower, 0
	w.tracef("%s starts with directory %s, %d entries", m.name, f.id, len(f.log))
	if !m.foreign && !w.isOlderCopy(f) {
		w.latest[f.id] = f.runs
	}
}

// isOlderCopy reports whether d is a copy whose original has since been restarted. The model
// assumes that every machine learns of a start immediately; see DESIGN.md for the cases where that
// isn't true.
func (w *world) isOlderCopy(f *directory) bool {
	known := w.latest[f.id]
	return len(known) > 0 && (len(f.runs) < len(known) || f.runs[len(known)-1] != known[len(known)-1])
}

func (w *world) linked(a, b *machine) bool {
	return a.up && b.up && a != b && !w.cut[[2]*machine{a, b}] && !w.cut[[2]*machine{b, a}]
}

// connect dials a member's address from machine a. It returns the machine at that address, or nil
// if the connection fails or is rejected.
func (w *world) reach(a *machine, to membership.Server) *machine {
	b := w.at[to.Raft]
	if !w.linked(a, b) {
		return nil
	}
	if !w.olderCopies && (w.isOlderCopy(a.directory) || w.isOlderCopy(b.directory)) {
		return nil
	}
	if a.foreign && !w.copiesElsewhere {
		return nil // the copy is not the process at the member's address
	}

	f := b.directory
	adopt, err := w.receive(f.self(),
		membership.Hello{From: membership.Self{Cluster: a.directory.cluster, ID: a.directory.id, Name: a.directory.name}, To: to.ID})
	if err != nil {
		return nil
	}
	if adopt != "" {
		f.cluster = adopt
	}
	return b
}

func (w *world) newerTerm(m *machine, term int) {
	if term > m.directory.term {
		m.directory.term, m.directory.vote, m.role = term, "", follower
	}
}

func (w *world) campaign(m *machine) {
	members, _ := m.directory.latest()
	if me, there := members.Find(m.directory.id); !m.up || m.role == leader || !there || !me.Voter {
		return
	}
	m.directory.term++
	m.role, m.votes, m.directory.vote = candidate, map[string]bool{m.directory.id: true}, m.directory.id
	w.countVotes(m)
}

func (w *world) requestVote(m *machine, to membership.Server) {
	v := w.reach(m, to)
	if v == nil {
		return
	}

	mine, theirs := m.directory, v.directory
	members, _ := theirs.latest()
	me, there := members.Find(mine.id)
	if w.ownMembers && len(members) > 0 && !there {
		return
	}
	if mine.term < theirs.term {
		w.newerTerm(m, theirs.term)
		return
	}
	w.newerTerm(v, mine.term)
	if w.ownMembers && len(members) > 0 && !me.Voter {
		return
	}

	theirTerm, theirIndex := theirs.last()
	term, index := mine.last()
	if theirs.vote == "" && (theirTerm < term || theirTerm == term && theirIndex <= index) {
		theirs.vote = mine.id
	}
	if theirs.vote == mine.id {
		m.votes[to.ID] = true
		w.countVotes(m)
	}
}

func (w *world) countVotes(m *machine) {
	members, _ := m.directory.latest()
	votes := 0
	for _, s := range members {
		if s.Voter && m.votes[s.ID] {
			votes++
		}
	}
	if m.role != candidate || votes < membership.Majority(members.Voters()) {
		return
	}

	f := m.directory
	m.role, m.match = leader, map[string]int{}
	w.tracef("%s (%s) leads %s in term %d with %d entries: %s", m.name, f.id, f.cluster, f.term, len(f.log), show(members))

	key := fmt.Sprint(f.cluster, " ", f.term)
	if other := w.leaders[key]; other != nil && other != f {
		w.fail("two leaders in one term: %s and %s", other.id, f.id)
	}
	w.leaders[key] = f
	for i, e := range w.committed[f.cluster] {
		if i >= len(f.log) || f.log[i].term != e.term || f.log[i].write != e.write {
			w.fail("leader is missing committed entries: %s (%s) differs at index %d", m.name, f.id, i+1)
			break
		}
	}

	f.add(entry{term: f.term})
	m.first = len(f.log)
	w.advance(m)
}

// advanceCommit commits the entries that are stored on a majority.
func (w *world) advance(m *machine) {
	f := m.directory
	members, _ := f.latest()
	for i := len(f.log); i > m.commit && i >= m.first; i-- {
		have := 0
		for _, s := range members {
			if s.Voter && (s.ID == f.id || m.match[s.ID] >= i) {
				have++
			}
		}
		if have >= membership.Majority(members.Voters()) {
			m.commit = i
			w.commit(m)
			return
		}
	}
}

func (w *world) commit(m *machine) {
	f := m.directory
	truth := w.committed[f.cluster]
	for i, e := range f.log[:m.commit] {
		if i >= len(truth) {
			truth = append(truth, e)
			if e.write > 0 {
				w.acked[f.cluster]++
			}
		} else if truth[i].term != e.term || truth[i].write != e.write {
			w.fail("different entries committed at the same index: %s (%s) at %d", m.name, f.id, i+1)
		}
	}
	w.committed[f.cluster] = truth

	if members, _ := f.latest(); len(members) > 0 {
		if _, there := members.Find(f.id); !there {
			m.role = follower
		}
	}
}

// replicate sends some of the leader's entries to a member.
func (w *world) replicate(m *machine, to membership.Server) {
	v := w.reach(m, to)
	if v == nil {
		return
	}

	mine, theirs := m.directory, v.directory
	if theirs.term > mine.term {
		w.newerTerm(m, theirs.term)
		return
	}
	w.newerTerm(v, mine.term)
	v.role = follower

	same := 0
	for same < len(theirs.log) && same < len(mine.log) && theirs.log[same].term == mine.log[same].term {
		same++
	}
	var holds []membership.Configuration
	for _, e := range mine.log[same:] {
		holds = append(holds, e.members)
	}

	may := w.withhold(to.ID, uint64(m.commit), uint64(same+1), holds)
	if may > 0 {
		may = 1 + w.rand.IntN(may)
		if same < v.commit {
			w.fail("member lost committed entries: %s (%s) starting at index %d", v.name, theirs.id, same+1)
		}
		theirs.log = append(theirs.log[:same:same], mine.log[same:same+may]...)
	}

	m.match[to.ID] = max(m.match[to.ID], min(same+may, len(mine.log)))
	v.commit = max(v.commit, min(m.commit, same+may))
	w.advance(m)
}

func (w *world) bootstrap(m *machine, members membership.Configuration) {
	for cluster, acked := range w.acked {
		if acked > 0 {
			w.fail("second cluster bootstrapped: by %s, although %s already has acknowledged writes", m.name, cluster)
		}
	}

	f := m.directory
	f.cluster, f.term, f.vote = fmt.Sprint("c", w.nextNumber()), max(1, f.term), ""
	f.add(entry{term: 1, members: members})
	w.tracef("%s (%s) bootstraps %s: %s", m.name, f.id, f.cluster, show(members))
}

// tryBootstrap bootstraps a cluster on m if its log is empty and the rules allow it.
func (w *world) firstStart(m *machine) {
	f := m.directory
	if !m.up || m.foreign || len(f.log) > 0 {
		return
	}

	answers := map[string]membership.Directory{}
	servers := membership.Configuration{w.server(m)}
	for _, name := range w.names {
		if o := w.at[name]; w.linked(m, o) {
			answers[name] = w.describe(o)
			servers = append(servers, w.server(o))
		}
	}

	if step, _ := w.firstStep(w.describe(m), answers); step == membership.Bootstrap {
		w.bootstrap(m, servers)
	}
}

func (w *world) describe(m *machine) membership.Directory {
	f := m.directory
	return membership.Directory{Self: f.self(), Empty: len(f.log) == 0, InitialMembers: w.names}
}

// changeMembers makes the next membership change if m is a leader. A non-empty remove simulates an
// operator's request to remove that member.
func (w *world) changeMembers(m *machine, remove string) {
	if !m.up || m.role != leader {
		return
	}

	latest, index := m.directory.latest()
	s := membership.State{
		Self: m.directory.id, Latest: latest, IsSettled: w.overlapping || index <= m.commit && m.commit >= m.first,
		Follows: map[string]bool{m.directory.id: true}, Gone: map[string]bool{}, CaughtUp: map[string]bool{},
		NameAllowed: func(name string) bool { return !w.closed[name] },
		IsExpected:  func(membership.Server) bool { return true },
	}
	for _, o := range latest {
		at := w.at[o.Raft]
		switch reached := o.ID == m.directory.id || w.reach(m, o) != nil; {
		case reached:
			s.Follows[o.ID] = true
			s.CaughtUp[o.ID] = m.match[o.ID] >= len(m.directory.log)-1
		case w.linked(m, at) && at.directory.id != o.ID:
			s.Gone[o.ID] = true
		case !w.linked(m, at):
			s.Gone[o.ID] = w.rand.IntN(20) == 0 // occasionally treat an unreachable member as having timed out
		}
	}
	for _, o := range w.machines {
		if w.linked(m, o) && !o.foreign && len(o.directory.log) == 0 {
			s.Applicants = append(s.Applicants, w.server(o))
		}
	}

	c := w.rules.next(s)
	if remove != "" {
		if asked, err := s.Removal(remove); err == nil {
			c = asked
			w.closed[remove] = true
		}
	}

	members := append(membership.Configuration{}, latest...)
	switch c.Action {
	case membership.None:
		return
	case membership.Add:
		members = append(members, c.Server)
	case membership.Promote:
		for i := range members {
			members[i].Voter = members[i].Voter || members[i].ID == c.Server.ID
		}
	case membership.Remove:
		members = without(members, c.Server.ID)
	}

	w.tracef("%s (%s) changes the members: %s", m.name, m.directory.id, show(members))
	m.directory.add(entry{term: m.directory.term, members: members})
	w.advance(m)
	if c.Action == membership.Remove && w.rand.IntN(2) == 0 {
		w.replicate(m, c.Server) // hashicorp/raft makes one last attempt
	}

	if w.leadersDie && !w.healed && w.rand.IntN(4) == 0 { // the worst time to crash is right after a change
		w.tracef("%s dies", m.name)
		m.up, m.role, w.dead = false, follower, m
		return
	}
	if w.overlapping {
		w.changeMembers(m, w.names[w.rand.IntN(len(w.names))])
	}
}

func without(c membership.Configuration, id string) (out membership.Configuration) {
	for _, s := range c {
		if s.ID != id {
			out = append(out, s)
		}
	}
	return out
}

func show(c membership.Configuration) string {
	var out []string
	for _, s := range c {
		suffrage := ""
		if !s.Voter {
			suffrage = "?"
		}
		out = append(out, s.Name+":"+s.ID+suffrage)
	}
	return strings.Join(out, " ")
}

// canLose reports whether the cluster can tolerate permanently losing a directory. Raft only
// guarantees safety as long as a majority of voters keep their data in every configuration that
// might be in effect.
func (w *world) canLose(lost *directory) bool {
	var all []*directory
	there := map[string]bool{}
	for _, m := range w.machines {
		all = append(append(all, m.directory), m.setAside...)
		if !m.foreign && m.directory != lost && !w.isOlderCopy(m.directory) {
			there[m.directory.id] = true
		}
	}
	return w.hasMajorities(all, there)
}

// hasMajorities reports whether the members in present form a majority in every configuration that
// might be in effect. That means the last committed configuration, plus any later one that appears
// in the log of one of its own members.
func (w *world) hasMajorities(logs []*directory, there map[string]bool) bool {
	majority := func(c membership.Configuration) bool {
		have := 0
		for _, s := range c {
			if s.Voter && there[s.ID] {
				have++
			}
		}
		return have >= membership.Majority(c.Voters())
	}

	last := map[string]int{} // cluster -> position of the last committed configuration
	for cluster, truth := range w.committed {
		for i, e := range truth {
			if e.members != nil {
				last[cluster] = i
			}
		}
		if !majority(truth[last[cluster]].members) {
			return false
		}
	}

	for _, f := range logs {
		for i := last[f.cluster]; i < len(f.log); i++ {
			if _, member := f.log[i].members.Find(f.id); member && !majority(f.log[i].members) {
				return false
			}
		}
	}
	return true
}

func (w *world) step() {
	m := w.machines[w.rand.IntN(len(w.machines))]
	members, _ := m.directory.latest()
	switch x := w.rand.IntN(1000); {
	case x < 600:
		if !m.up || len(members) == 0 {
			return
		}
		to := members[w.rand.IntN(len(members))]
		if to.ID == m.directory.id {
			return
		}
		if m.role == leader {
			w.replicate(m, to)
		} else if m.role == candidate && to.Voter {
			w.requestVote(m, to)
		}
	case x < 680:
		if m.up && m.role == leader {
			m.directory.add(entry{term: m.directory.term, write: w.nextNumber()})
			w.advance(m)
		}
	case x < 740:
		w.campaign(m)
	case x < 840:
		w.changeMembers(m, "")
	case x < 845:
		w.changeMembers(m, w.names[w.rand.IntN(len(w.names))])
	case x < 850:
		clear(w.closed) // an operator re-adds the removed names
	case x < 880:
		w.firstStart(m)
	case x < 900:
		if m.up {
			w.tracef("%s stops", m.name)
		}
		m.up, m.role = false, follower
	case x < 940:
		if !m.up && !m.foreign {
			w.start(m)
		}
	case x < 955:
		if o := w.machines[w.rand.IntN(len(w.machines))]; w.rand.IntN(3) == 0 {
			w.cut[[2]*machine{m, o}] = true
		} else {
			clear(w.cut)
		}
	default:
		w.fault(m, x)
	}
}

// injectFault loses, replaces or copies a machine's directory.
func (w *world) fault(m *machine, x int) {
	f := m.directory
	switch {
	case m.foreign: // start a copy of a directory at a non-member address
		o := w.machines[w.rand.IntN(len(w.names))]
		if members, _ := o.directory.latest(); members.Voters() > 1 { // a copy of the only voter cannot be detected
			c := *o.directory
			m.directory = &c
			w.tracef("a copy of %s is opened elsewhere", c.id)
			w.start(m)
		}
	case !w.canLose(f):
	case x < 970: // replace the directory with an empty one, sometimes keeping the original
		if len(f.log) > 0 && len(m.setAside) < 2 && w.rand.IntN(2) == 0 {
			m.setAside = append(m.setAside, f)
		}
		w.tracef("%s loses directory %s", m.name, f.id)
		m.directory = w.empty(m)
		w.start(m)
	case x < 985 && len(m.setAside) > 0: // restore a directory that was set aside or copied
		i := w.rand.IntN(len(m.setAside))
		if len(w.committed[m.setAside[i].cluster]) == 0 {
			return // its cluster never started, so there is no data to lose; an operator would have to wipe it
		}
		m.directory, m.setAside[i] = m.setAside[i], f
		w.tracef("directory %s is put back at %s in place of %s", m.directory.id, m.name, f.id)
		w.start(m)
	case !m.up && len(f.log) > 0 && len(m.setAside) < 2:
		c := *f
		m.setAside = append(m.setAside, &c)
		w.tracef("directory %s of %s is copied", f.id, m.name)
	}
}

var errNoLeader = errors.New("cluster failed to commit a write after healing, even though a majority is intact")

// heal clears all faults and returns an error if the cluster then fails to commit a write. It may
// leave some machines down, as long as the rest form a majority.
func (w *world) heal() error {
	clear(w.cut)
	w.healed = true

	there := map[string]bool{}
	var logs []*directory
	for _, m := range w.machines {
		if m.foreign {
			m.up = false
			continue
		}
		if !m.up {
			w.start(m)
		}
		if !w.isOlderCopy(m.directory) {
			there[m.directory.id] = true
		} else if len(w.committed) == 0 {
			return nil // this copy may hold the only initial configuration, so an operator would have to wipe it
		}
		logs = append(logs, m.directory)
	}

	if len(w.committed) > 0 {
		for i, m := range w.machines[:len(w.names)] {
			delete(there, m.directory.id)
			if w.hasMajorities(append(logs[:i:i], logs[i+1:]...), there) && (m == w.dead || w.rand.IntN(2) == 0) {
				w.tracef("%s stays down", m.name)
				m.up = false
			} else if !w.isOlderCopy(m.directory) {
				there[m.directory.id] = true
			}
		}
	}

	acked := func() (n int) {
		for _, a := range w.acked {
			n += a
		}
		return n
	}
	before := acked()

	for range 300 {
		m := w.machines[w.rand.IntN(len(w.names))]
		w.firstStart(m)
		members, _ := m.directory.latest()
		if m.role != leader {
			w.campaign(m)
		}

		for range 3 {
			for _, to := range members {
				switch {
				case to.ID == m.directory.id:
				case m.role == leader:
					w.replicate(m, to)
				case m.role == candidate && to.Voter:
					w.requestVote(m, to)
				}
			}
		}

		if m.role == leader {
			w.changeMembers(m, "")
			m.directory.add(entry{term: m.directory.term, write: w.nextNumber()})
			w.advance(m)
		}
		if acked() > before || w.wrong != "" {
			return nil
		}
	}
	return errNoLeader
}
