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
	checkHello func(membership.Self, membership.Hello) (string, error)
	firstStep  func(membership.Directory, map[string]membership.Directory) (membership.Step, string)
	next       func(membership.State) membership.Change
	withhold   func(string, uint64, uint64, []membership.Configuration) int

	byName             bool // identify members by name, as was done before member ids existed
	voteByOwnConfig    bool // check candidates against the voter's own configuration, like hashicorp/raft
	overlappingChanges bool // start a change before the previous one is committed
	olderCopies        bool // accept outdated copies of a directory
	copiesElsewhere    bool // accept copies of a directory running at a different address
}

func allRules() rules {
	return rules{
		checkHello: membership.CheckHello,
		firstStep: func(self membership.Directory, responses map[string]membership.Directory) (membership.Step, string) {
			return membership.FirstStep(self, responses, membership.Create)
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
	starts            []int // a unique id for each time the directory was started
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
	termStart int // index of the leader's first entry in its term
	setAside  []*directory
	outsider  bool // not at any member's address; used to run copies of directories
}

// A world holds the state of one simulation run.
type world struct {
	rules
	rand     *rand.Rand
	names    []string
	machines []*machine
	byAddr   map[string]*machine
	cut      map[[2]*machine]bool

	latestStarts map[string][]int // member id -> start history of the last directory started at its address
	removedNames map[string]bool
	committed    map[string][]entry // keyed by cluster
	acked        map[string]int
	leaders      map[string]*directory

	deadLeader *machine // set if a leader died right after a membership change, which ends the run
	healed     bool
	leadersDie bool // whether leaders can die right after a membership change
	counter    int

	tracing   bool
	trace     []string
	violation string
}

func (w *world) tracef(format string, a ...any) {
	if w.tracing {
		w.trace = append(w.trace, fmt.Sprintf(format, a...))
	}
}

func (w *world) fail(format string, a ...any) {
	if w.violation != "" {
		return
	}
	w.violation = fmt.Sprintf(format, a...)
	if !w.tracing {
		return
	}

	for _, m := range w.machines {
		d := m.directory
		members, _ := d.latestConfig()
		w.tracef("%s has directory %s in cluster %q, %d entries, %d committed, term %d, vote %q, up %t, role %d: %s",
			m.name, d.id, d.cluster, len(d.log), m.commit, d.term, d.vote, m.up, m.role, formatConfig(members))
	}
	w.tracef("!! %s", w.violation)
}

func newWorld(rules rules, seed uint64, tracing bool) *world {
	w := &world{
		rules:        rules,
		tracing:      tracing,
		leadersDie:   seed%2 == 0,
		rand:         rand.New(rand.NewPCG(seed, 1)),
		byAddr:       map[string]*machine{},
		cut:          map[[2]*machine]bool{},
		latestStarts: map[string][]int{},
		removedNames: map[string]bool{},
		committed:    map[string][]entry{},
		acked:        map[string]int{},
		leaders:      map[string]*directory{},
	}

	for i := range 3 + 2*w.rand.IntN(2) {
		w.names = append(w.names, fmt.Sprint("n", i+1))
	}
	for _, name := range append(w.names[:len(w.names):len(w.names)], "x") {
		m := &machine{name: name, outsider: name == "x"}
		w.machines = append(w.machines, m)
		w.byAddr[name] = m
		m.directory = w.newDirectory(m)
		if !m.outsider && w.rand.IntN(2) == 0 {
			w.start(m)
		}
	}

	if w.rand.IntN(3) == 0 { // sometimes start from an existing single-node cluster
		w.bootstrap(w.machines[0], membership.Configuration{w.server(w.machines[0])})
	}
	return w
}

func (w *world) nextNumber() int { w.counter++; return w.counter }

func (w *world) newDirectory(m *machine) *directory {
	d := &directory{id: fmt.Sprint("m", w.nextNumber()), name: m.name}
	if w.byName {
		d.id = m.name
	}
	return d
}

func (w *world) server(m *machine) membership.Server {
	return membership.Server{ID: m.directory.id, Attributes: membership.Attributes{Name: m.name, Raft: m.name}, Voter: true}
}

func (d *directory) latestConfig() (c membership.Configuration, index int) {
	for i := len(d.log) - 1; i >= 0; i-- {
		if d.log[i].members != nil {
			return d.log[i].members, i + 1
		}
	}
	return nil, 0
}

func (d *directory) lastEntry() (term, index int) {
	if len(d.log) == 0 {
		return 0, 0
	}
	return d.log[len(d.log)-1].term, len(d.log)
}

func (d *directory) self() membership.Self {
	if len(d.log) == 0 {
		return membership.Self{ID: d.id, Name: d.name}
	}
	return membership.Self{Cluster: d.cluster, ID: d.id, Name: d.name}
}

func (d *directory) add(e entry) { d.log = append(d.log[:len(d.log):len(d.log)], e) }

func (w *world) start(m *machine) {
	d := m.directory
	d.starts = append(d.starts[:len(d.starts):len(d.starts)], w.nextNumber())
	m.up, m.role, m.commit = true, follower, 0
	w.tracef("%s starts with directory %s, %d entries", m.name, d.id, len(d.log))
	if !m.outsider && !w.isOlderCopy(d) {
		w.latestStarts[d.id] = d.starts
	}
}

// isOlderCopy reports whether d is a copy whose original has since been restarted. The model
// assumes that every machine learns of a start immediately; see docs/internals/consensus.md for the
// cases where that isn't true.
func (w *world) isOlderCopy(d *directory) bool {
	known := w.latestStarts[d.id]
	return len(known) > 0 && (len(d.starts) < len(known) || d.starts[len(known)-1] != known[len(known)-1])
}

func (w *world) linked(a, b *machine) bool {
	return a.up && b.up && a != b && !w.cut[[2]*machine{a, b}] && !w.cut[[2]*machine{b, a}]
}

// connect dials a member's address from machine a. It returns the machine at that address, or nil
// if the connection fails or is rejected.
func (w *world) connect(a *machine, to membership.Server) *machine {
	b := w.byAddr[to.Raft]
	if !w.linked(a, b) {
		return nil
	}
	if !w.olderCopies && (w.isOlderCopy(a.directory) || w.isOlderCopy(b.directory)) {
		return nil
	}
	if a.outsider && !w.copiesElsewhere {
		return nil // the copy is not the process at the member's address
	}

	d := b.directory
	adopt, err := w.checkHello(d.self(),
		membership.Hello{From: membership.Self{Cluster: a.directory.cluster, ID: a.directory.id, Name: a.directory.name}, To: to.ID})
	if err != nil {
		return nil
	}
	if adopt != "" {
		d.cluster = adopt
	}
	return b
}

func (w *world) observeTerm(m *machine, term int) {
	if term > m.directory.term {
		m.directory.term, m.directory.vote, m.role = term, "", follower
	}
}

func (w *world) campaign(m *machine) {
	members, _ := m.directory.latestConfig()
	if me, present := members.Find(m.directory.id); !m.up || m.role == leader || !present || !me.Voter {
		return
	}
	m.directory.term++
	m.role, m.votes, m.directory.vote = candidate, map[string]bool{m.directory.id: true}, m.directory.id
	w.countVotes(m)
}

func (w *world) requestVote(m *machine, to membership.Server) {
	v := w.connect(m, to)
	if v == nil {
		return
	}

	mine, theirs := m.directory, v.directory
	members, _ := theirs.latestConfig()
	me, present := members.Find(mine.id)
	if w.voteByOwnConfig && len(members) > 0 && !present {
		return
	}
	if mine.term < theirs.term {
		w.observeTerm(m, theirs.term)
		return
	}
	w.observeTerm(v, mine.term)
	if w.voteByOwnConfig && len(members) > 0 && !me.Voter {
		return
	}

	theirTerm, theirIndex := theirs.lastEntry()
	term, index := mine.lastEntry()
	if theirs.vote == "" && (theirTerm < term || theirTerm == term && theirIndex <= index) {
		theirs.vote = mine.id
	}
	if theirs.vote == mine.id {
		m.votes[to.ID] = true
		w.countVotes(m)
	}
}

func (w *world) countVotes(m *machine) {
	members, _ := m.directory.latestConfig()
	votes := 0
	for _, s := range members {
		if s.Voter && m.votes[s.ID] {
			votes++
		}
	}
	if m.role != candidate || votes < membership.Majority(members.Voters()) {
		return
	}

	d := m.directory
	m.role, m.match = leader, map[string]int{}
	w.tracef("%s (%s) leads %s in term %d with %d entries: %s", m.name, d.id, d.cluster, d.term, len(d.log), formatConfig(members))

	key := fmt.Sprint(d.cluster, " ", d.term)
	if other := w.leaders[key]; other != nil && other != d {
		w.fail("two leaders in one term: %s and %s", other.id, d.id)
	}
	w.leaders[key] = d
	for i, e := range w.committed[d.cluster] {
		if i >= len(d.log) || d.log[i].term != e.term || d.log[i].write != e.write {
			w.fail("leader is missing committed entries: the log of %s (%s) differs at index %d", m.name, d.id, i+1)
			break
		}
	}

	d.add(entry{term: d.term})
	m.termStart = len(d.log)
	w.advanceCommit(m)
}

// advanceCommit commits the entries that are stored on a majority.
func (w *world) advanceCommit(m *machine) {
	d := m.directory
	members, _ := d.latestConfig()
	for i := len(d.log); i > m.commit && i >= m.termStart; i-- {
		count := 0
		for _, s := range members {
			if s.Voter && (s.ID == d.id || m.match[s.ID] >= i) {
				count++
			}
		}
		if count >= membership.Majority(members.Voters()) {
			m.commit = i
			w.commit(m)
			return
		}
	}
}

func (w *world) commit(m *machine) {
	d := m.directory
	history := w.committed[d.cluster]
	for i, e := range d.log[:m.commit] {
		if i >= len(history) {
			history = append(history, e)
			if e.write > 0 {
				w.acked[d.cluster]++
			}
		} else if history[i].term != e.term || history[i].write != e.write {
			w.fail("different entries committed at the same index: %s (%s) at %d", m.name, d.id, i+1)
		}
	}
	w.committed[d.cluster] = history

	if members, _ := d.latestConfig(); len(members) > 0 {
		if _, present := members.Find(d.id); !present {
			m.role = follower
		}
	}
}

// replicate sends some of the leader's entries to a member.
func (w *world) replicate(m *machine, to membership.Server) {
	v := w.connect(m, to)
	if v == nil {
		return
	}

	mine, theirs := m.directory, v.directory
	if theirs.term > mine.term {
		w.observeTerm(m, theirs.term)
		return
	}
	w.observeTerm(v, mine.term)
	v.role = follower

	common := 0
	for common < len(theirs.log) && common < len(mine.log) && theirs.log[common].term == mine.log[common].term {
		common++
	}
	var configs []membership.Configuration
	for _, e := range mine.log[common:] {
		configs = append(configs, e.members)
	}

	n := w.withhold(to.ID, uint64(m.commit), uint64(common+1), configs)
	if n > 0 {
		n = 1 + w.rand.IntN(n)
		if common < v.commit {
			w.fail("member lost committed entries: %s (%s) starting at index %d", v.name, theirs.id, common+1)
		}
		theirs.log = append(theirs.log[:common:common], mine.log[common:common+n]...)
	}

	m.match[to.ID] = max(m.match[to.ID], min(common+n, len(mine.log)))
	v.commit = max(v.commit, min(m.commit, common+n))
	w.advanceCommit(m)
}

func (w *world) bootstrap(m *machine, members membership.Configuration) {
	for cluster, acked := range w.acked {
		if acked > 0 {
			w.fail("second cluster bootstrapped: %s created it even though %s had already acknowledged writes", m.name, cluster)
		}
	}

	d := m.directory
	d.cluster, d.term, d.vote = fmt.Sprint("c", w.nextNumber()), max(1, d.term), ""
	d.add(entry{term: 1, members: members})
	w.tracef("%s (%s) bootstraps %s: %s", m.name, d.id, d.cluster, formatConfig(members))
}

// tryBootstrap bootstraps a cluster on m if its log is empty and the rules allow it.
func (w *world) tryBootstrap(m *machine) {
	d := m.directory
	if !m.up || m.outsider || len(d.log) > 0 {
		return
	}

	responses := map[string]membership.Directory{}
	servers := membership.Configuration{w.server(m)}
	for _, name := range w.names {
		if o := w.byAddr[name]; w.linked(m, o) {
			responses[name] = w.describe(o)
			servers = append(servers, w.server(o))
		}
	}

	if step, _ := w.firstStep(w.describe(m), responses); step == membership.Bootstrap {
		w.bootstrap(m, servers)
	}
}

func (w *world) describe(m *machine) membership.Directory {
	d := m.directory
	return membership.Directory{Self: d.self(), Empty: len(d.log) == 0, InitialMembers: w.names}
}

// changeMembers makes the next membership change if m is a leader. A non-empty remove simulates an
// operator's request to remove that member.
func (w *world) changeMembers(m *machine, remove string) {
	if !m.up || m.role != leader {
		return
	}

	latest, index := m.directory.latestConfig()
	s := membership.State{
		Self: m.directory.id, Latest: latest, Settled: w.overlappingChanges || index <= m.commit && m.commit >= m.termStart,
		Following: map[string]bool{m.directory.id: true}, Gone: map[string]bool{}, CaughtUp: map[string]bool{},
		NameAllowed:     func(name string) bool { return !w.removedNames[name] },
		HasExpectedAddr: func(membership.Server) bool { return true },
	}
	for _, o := range latest {
		host := w.byAddr[o.Raft]
		switch reached := o.ID == m.directory.id || w.connect(m, o) != nil; {
		case reached:
			s.Following[o.ID] = true
			s.CaughtUp[o.ID] = m.match[o.ID] >= len(m.directory.log)-1
		case w.linked(m, host) && host.directory.id != o.ID:
			s.Gone[o.ID] = true
		case !w.linked(m, host):
			s.Gone[o.ID] = w.rand.IntN(20) == 0 // occasionally treat an unreachable member as having timed out
		}
	}
	for _, o := range w.machines {
		if w.linked(m, o) && !o.outsider && len(o.directory.log) == 0 {
			s.Applicants = append(s.Applicants, w.server(o))
		}
	}

	c := w.rules.next(s)
	if remove != "" {
		if removal, err := s.Removal(remove); err == nil {
			c = removal
			w.removedNames[remove] = true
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

	w.tracef("%s (%s) changes the members: %s", m.name, m.directory.id, formatConfig(members))
	m.directory.add(entry{term: m.directory.term, members: members})
	w.advanceCommit(m)
	if c.Action == membership.Remove && w.rand.IntN(2) == 0 {
		w.replicate(m, c.Server) // hashicorp/raft makes one last attempt
	}

	if w.leadersDie && !w.healed && w.rand.IntN(4) == 0 { // the worst time to crash is right after a change
		w.tracef("%s dies", m.name)
		m.up, m.role, w.deadLeader = false, follower, m
		return
	}
	if w.overlappingChanges {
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

func formatConfig(c membership.Configuration) string {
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
	present := map[string]bool{}
	for _, m := range w.machines {
		all = append(append(all, m.directory), m.setAside...)
		if !m.outsider && m.directory != lost && !w.isOlderCopy(m.directory) {
			present[m.directory.id] = true
		}
	}
	return w.hasMajorities(all, present)
}

// hasMajorities reports whether the members in present form a majority in every configuration that
// might be in effect. That means the last committed configuration, plus any later one that appears
// in the log of one of its own members.
func (w *world) hasMajorities(logs []*directory, present map[string]bool) bool {
	majority := func(c membership.Configuration) bool {
		count := 0
		for _, s := range c {
			if s.Voter && present[s.ID] {
				count++
			}
		}
		return count >= membership.Majority(c.Voters())
	}

	last := map[string]int{} // cluster -> position of the last committed configuration
	for cluster, history := range w.committed {
		for i, e := range history {
			if e.members != nil {
				last[cluster] = i
			}
		}
		if !majority(history[last[cluster]].members) {
			return false
		}
	}

	for _, d := range logs {
		for i := last[d.cluster]; i < len(d.log); i++ {
			if _, member := d.log[i].members.Find(d.id); member && !majority(d.log[i].members) {
				return false
			}
		}
	}
	return true
}

func (w *world) step() {
	m := w.machines[w.rand.IntN(len(w.machines))]
	members, _ := m.directory.latestConfig()
	switch roll := w.rand.IntN(1000); {
	case roll < 600:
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
	case roll < 680:
		if m.up && m.role == leader {
			m.directory.add(entry{term: m.directory.term, write: w.nextNumber()})
			w.advanceCommit(m)
		}
	case roll < 740:
		w.campaign(m)
	case roll < 840:
		w.changeMembers(m, "")
	case roll < 845:
		w.changeMembers(m, w.names[w.rand.IntN(len(w.names))])
	case roll < 850:
		clear(w.removedNames) // an operator re-adds the removed names
	case roll < 880:
		w.tryBootstrap(m)
	case roll < 900:
		if m.up {
			w.tracef("%s stops", m.name)
		}
		m.up, m.role = false, follower
	case roll < 940:
		if !m.up && !m.outsider {
			w.start(m)
		}
	case roll < 955:
		if o := w.machines[w.rand.IntN(len(w.machines))]; w.rand.IntN(3) == 0 {
			w.cut[[2]*machine{m, o}] = true
		} else {
			clear(w.cut)
		}
	default:
		w.injectFault(m, roll)
	}
}

// injectFault loses, replaces or copies a machine's directory.
func (w *world) injectFault(m *machine, roll int) {
	d := m.directory
	switch {
	case m.outsider: // start a copy of a directory at a non-member address
		o := w.machines[w.rand.IntN(len(w.names))]
		if members, _ := o.directory.latestConfig(); members.Voters() > 1 { // a copy of the only voter cannot be detected
			c := *o.directory
			m.directory = &c
			w.tracef("a copy of %s is opened elsewhere", c.id)
			w.start(m)
		}
	case !w.canLose(d):
	case roll < 970: // replace the directory with an empty one, sometimes keeping the original
		if len(d.log) > 0 && len(m.setAside) < 2 && w.rand.IntN(2) == 0 {
			m.setAside = append(m.setAside, d)
		}
		w.tracef("%s loses directory %s", m.name, d.id)
		m.directory = w.newDirectory(m)
		w.start(m)
	case roll < 985 && len(m.setAside) > 0: // restore a directory that was set aside or copied
		i := w.rand.IntN(len(m.setAside))
		if len(w.committed[m.setAside[i].cluster]) == 0 {
			return // its cluster never started, so there is no data to lose; an operator would have to wipe it
		}
		m.directory, m.setAside[i] = m.setAside[i], d
		w.tracef("directory %s is put back at %s in place of %s", m.directory.id, m.name, d.id)
		w.start(m)
	case !m.up && len(d.log) > 0 && len(m.setAside) < 2:
		c := *d
		m.setAside = append(m.setAside, &c)
		w.tracef("directory %s of %s is copied", d.id, m.name)
	}
}

var errNoLeader = errors.New("cluster failed to commit a write after healing, even though a majority is intact")

// heal clears all faults and returns an error if the cluster then fails to commit a write. It may
// leave some machines down, as long as the rest form a majority.
func (w *world) heal() error {
	clear(w.cut)
	w.healed = true

	present := map[string]bool{}
	var logs []*directory
	for _, m := range w.machines {
		if m.outsider {
			m.up = false
			continue
		}
		if !m.up {
			w.start(m)
		}
		if !w.isOlderCopy(m.directory) {
			present[m.directory.id] = true
		} else if len(w.committed) == 0 {
			return nil // this copy may hold the only initial configuration, so an operator would have to wipe it
		}
		logs = append(logs, m.directory)
	}

	if len(w.committed) > 0 {
		for i, m := range w.machines[:len(w.names)] {
			delete(present, m.directory.id)
			if w.hasMajorities(append(logs[:i:i], logs[i+1:]...), present) && (m == w.deadLeader || w.rand.IntN(2) == 0) {
				w.tracef("%s stays down", m.name)
				m.up = false
			} else if !w.isOlderCopy(m.directory) {
				present[m.directory.id] = true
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
		w.tryBootstrap(m)
		members, _ := m.directory.latestConfig()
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
			w.advanceCommit(m)
		}
		if acked() > before || w.violation != "" {
			return nil
		}
	}
	return errNoLeader
}
