package membership_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
)

// This file has a model of hashicorp/raft whose members are data directories on machines.
// Directories are lost, set aside, put back and copied. Machines stop, start and lose connections.
// Members join, and are replaced, removed and added again. The package under test decides which
// machines take part in what. A request and its response are one step of the model.

// rules are the decisions under test. If a test disables some of them, the model must find the
// fault that they prevent.
type rules struct {
	receive         func(membership.Self, membership.Hello) (string, error)
	firstStep       func(membership.Directory, map[string]membership.Directory) (membership.Step, string)
	next            func(membership.State) membership.Change
	withhold        func(string, uint64, uint64, []membership.Configuration) int
	byName          bool // members are identified by their names, as in clusters that are older than member ids
	ownMembers      bool // voters judge candidates by their own member list, as hashicorp/raft does
	overlapping     bool // a change starts before the previous one is committed
	olderCopies     bool // older copies of a directory take part
	copiesElsewhere bool // copies of a directory take part at addresses that are not the member's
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
	term, write int // write is 0 for entries that no client wrote
	members     membership.Configuration
}

// directory is a machine's data directory.
type directory struct {
	id, name, cluster string
	term              int
	vote              string
	log               []entry
	runs              []int // one number for each start
}

type role int

const (
	follower role = iota
	candidate
	leader
)

// machine is an address, at which the machine's current directory answers.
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
	foreign   bool // no member has this address; copies of directories are opened here
}

type world struct {
	rules
	rand       *rand.Rand
	names      []string
	machines   []*machine
	at         map[string]*machine
	cut        map[[2]*machine]bool
	latest     map[string][]int // by member id: the runs of the directory that was started last at the member's address
	closed     map[string]bool
	committed  map[string][]entry // by cluster
	acked      map[string]int
	leaders    map[string]*directory
	dead       *machine // a leader that died right after it changed the members, which ends the run
	healed     bool
	leadersDie bool // a leader may die right after it changed the members
	next       int
	tracing    bool // record the trace
	trace      []string
	wrong      string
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
		w.tracef("%s has %s of %q, %d entries, %d committed, term %d, vote %q, up %t, role %d: %s", m.name, f.id, f.cluster, len(f.log), m.commit, f.term, f.vote, m.up, m.role, show(members))
	}
	w.tracef("!! %s", w.wrong)
}

func newWorld(rules rules, seed uint64, tracing bool) *world {
	w := &world{
		rules: rules, tracing: tracing, leadersDie: seed%2 == 0, rand: rand.New(rand.NewPCG(seed, 1)), at: map[string]*machine{}, cut: map[[2]*machine]bool{}, latest: map[string][]int{},
		closed: map[string]bool{}, committed: map[string][]entry{}, acked: map[string]int{}, leaders: map[string]*directory{},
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
	if w.rand.IntN(3) == 0 { // the first machine has data already, as the only member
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

// isOlderCopy reports whether a directory was started again after this copy of it was made. In the
// model, all machines know of every start at once; DESIGN.md has the cases in which they do not.
func (w *world) isOlderCopy(f *directory) bool {
	known := w.latest[f.id]
	return len(known) > 0 && (len(f.runs) < len(known) || f.runs[len(known)-1] != known[len(known)-1])
}

func (w *world) linked(a, b *machine) bool {
	return a.up && b.up && a != b && !w.cut[[2]*machine{a, b}] && !w.cut[[2]*machine{b, a}]
}

// reach connects machine a to the address of a member. It returns the machine there, or nil if it
// refuses.
func (w *world) reach(a *machine, to membership.Server) *machine {
	b := w.at[to.Raft]
	if !w.linked(a, b) {
		return nil
	}
	if !w.olderCopies && (w.isOlderCopy(a.directory) || w.isOlderCopy(b.directory)) {
		return nil
	}
	if a.foreign && !w.copiesElsewhere {
		return nil // the original, or no process, answers at the member's address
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
			w.fail("a leader lacks committed entries: %s (%s) has another entry %d", m.name, f.id, i+1)
			break
		}
	}
	f.add(entry{term: f.term})
	m.first = len(f.log)
	w.advance(m)
}

// advance commits the entries that a majority has.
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
			w.fail("two entries are committed at one index: %s (%s) at %d", m.name, f.id, i+1)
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
			w.fail("a member loses committed entries: %s (%s) from %d on", v.name, theirs.id, same+1)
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
			w.fail("a second cluster is bootstrapped beside one with acknowledged writes: %s beside %s", m.name, cluster)
		}
	}
	f := m.directory
	f.cluster, f.term, f.vote = fmt.Sprint("c", w.nextNumber()), max(1, f.term), ""
	f.add(entry{term: 1, members: members})
	w.tracef("%s (%s) bootstraps %s: %s", m.name, f.id, f.cluster, show(members))
}

// firstStart lets a machine with an empty log bootstrap a cluster, if the rules allow it.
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

// changeMembers lets a leader make the next change. If remove is a name, an operator asks to remove
// that member.
func (w *world) changeMembers(m *machine, remove string) {
	if !m.up || m.role != leader {
		return
	}
	latest, index := m.directory.latest()
	s := membership.State{
		Self: m.directory.id, Latest: latest, IsSettled: w.overlapping || index <= m.commit && m.commit >= m.first,
		Follows: map[string]bool{m.directory.id: true}, Gone: map[string]bool{}, CaughtUp: map[string]bool{},
		NameAllowed: func(name string) bool { return !w.closed[name] }, IsExpected: func(membership.Server) bool { return true },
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
			s.Gone[o.ID] = w.rand.IntN(20) == 0 // the member has not answered for longer than the settings allow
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
		w.replicate(m, c.Server) // hashicorp/raft tries this once
	}
	if w.leadersDie && !w.healed && w.rand.IntN(4) == 0 { // the most dangerous moment is right after a change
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

// canLose reports whether a directory may be lost for good. Raft only promises safety while a
// majority of the voters of each configuration that may be in effect keep their directories.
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

// hasMajorities reports whether the members in there are a majority of the voters of every
// configuration that may be in effect. These are the last committed one, and later ones in logs
// whose directory is a member of that configuration.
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
	last := map[string]int{} // by cluster: position of the last committed configuration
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
		clear(w.closed) // an operator adds the removed names again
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

// fault loses, replaces or copies a machine's directory.
func (w *world) fault(m *machine, x int) {
	f := m.directory
	switch {
	case m.foreign: // a copy of a directory is opened at an address that no member has
		o := w.machines[w.rand.IntN(len(w.names))]
		if members, _ := o.directory.latest(); members.Voters() > 1 { // a copy of the only voter cannot be detected
			c := *o.directory
			m.directory = &c
			w.tracef("a copy of %s is opened elsewhere", c.id)
			w.start(m)
		}
	case !w.canLose(f):
	case x < 970: // the directory is lost or set aside, and an empty one takes its place
		if len(f.log) > 0 && len(m.setAside) < 2 && w.rand.IntN(2) == 0 {
			m.setAside = append(m.setAside, f)
		}
		w.tracef("%s loses directory %s", m.name, f.id)
		m.directory = w.empty(m)
		w.start(m)
	case x < 985 && len(m.setAside) > 0: // a directory that was set aside or copied is put back
		i := w.rand.IntN(len(m.setAside))
		if len(w.committed[m.setAside[i].cluster]) == 0 {
			return // its cluster never started, so no data is lost, and an operator must empty its directories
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

var errNoLeader = errors.New("no write is committed, although a majority of the directories is in place and there are no more faults")

// heal ends all faults. It leaves some machines down without which the others have a majority, and
// returns an error unless the others can commit a write.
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
			return nil // perhaps only this older copy has the first configuration, and an operator must empty it
		}
		logs = append(logs, m.directory)
	}
	if len(w.committed) > 0 {
		for i, m := range w.machines[:len(w.names)] {
			delete(there, m.directory.id)
			if w.hasMajorities(append(logs[:i:i], logs[i+1:]...), there) && (m == w.dead || w.rand.IntN(2) == 0) {
				w.tracef("%s stays away", m.name)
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
