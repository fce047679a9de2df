package sim

import (
	"bytes"
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"sync"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

// invariant is a statement that must hold at every moment. A report names it.
type invariant string

// The invariants of Raft (figures 2 and 3 of the paper, and chapter 4 of Ongaro's thesis). Each is checked
// where it would break first, because its consequence for clients needs further rare faults.
const (
	oneVote          invariant = "a node has one vote in each term"
	voteOnDisk       invariant = "a vote is on the disk before it counts"
	voteForNewerLog  invariant = "a node votes only for a log that is at least as new as its own"
	termOnDisk       invariant = "a node's term is on its disk, and never goes back"
	oneLeader        invariant = "each term has one leader"
	electedLeader    invariant = "a leader has the votes of a majority"
	completeLeader   invariant = "a leader has all committed entries"
	matchingLogs     invariant = "logs with the same entry are equal up to that entry"
	acknowledgedDisk invariant = "an append is on the disks of the follower and the leader before it counts"
	majorityOnDisk   invariant = "each committed entry is on the disks of a majority"
	keepsCommitted   invariant = "a committed entry leaves a log only for a snapshot"
	keepsItsDisk     invariant = "a node starts with all that it has stored"
	equalEntries     invariant = "all nodes apply equal entries at equal indexes"
	appliedInOrder   invariant = "a node applies each committed entry once, and in order"
	equalStates      invariant = "all nodes have equal states at equal indexes"
	oneChange        invariant = "the voters change one at a time"
)

// invariants checks the nodes of a simulation as they run. A probe reports what each node does.
type invariants struct {
	mu          sync.Mutex // also guards the ledgers
	report      func(string)
	isReported  map[invariant]bool
	ledgers     map[string]*ledger // by the id of the cluster
	isExchanged map[int]bool       // the hosts that have got another directory since their last start
	model       *model             // nil unless a workload runs
}

func newInvariants(report func(string)) *invariants {
	return &invariants{
		report:      report,
		isReported:  make(map[invariant]bool),
		ledgers:     make(map[string]*ledger),
		isExchanged: make(map[int]bool),
	}
}

const brokenPrefix = "broken invariant: "

// broken reports the first breach of an invariant. The caller holds the lock.
func (v *invariants) broken(which invariant, format string, args ...any) {
	if !v.isReported[which] {
		v.isReported[which] = true
		v.report(brokenPrefix + string(which) + ": " + fmt.Sprintf(format, args...))
	}
}

// waive ends the checks of some invariants. It is for a scenario that breaks an assumption of Raft on
// purpose, for example by giving older copies of their directories to a majority.
func (v *invariants) waive(waived ...invariant) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, which := range waived {
		v.isReported[which] = true
	}
}

// noteExchange notes that the next node on a host need not have what its member has stored.
func (v *invariants) noteExchange(host int) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.isExchanged[host] = true
}

func (v *invariants) onCommit(commands []kv.Command, results []kv.Result, state *kv.Machine) {
	if v.model != nil {
		v.model.commit(commands, results, state.Items())
	}
}

func (v *invariants) ledgerOf(cluster string) *ledger {
	if v.ledgers[cluster] == nil {
		v.ledgers[cluster] = &ledger{
			broken:    v.broken,
			onCommit:  v.onCommit,
			members:   make(map[raft.ServerID]*member),
			leaders:   make(map[uint64]*member),
			entries:   make(map[entryID]*entry),
			committed: make(map[uint64]*entry),
			states:    make(map[uint64]*kv.View),
		}
	}
	return v.ledgers[cluster]
}

// entryID identifies a log entry.
type entryID struct{ index, term uint64 }

func idOf(l *raft.Log) entryID { return entryID{l.Index, l.Term} }

func (id entryID) String() string { return fmt.Sprintf("entry %d of term %d", id.index, id.term) }

// compare orders the ends of two logs, the older one first.
func (id entryID) compare(other entryID) int {
	return cmp.Or(cmp.Compare(id.term, other.term), cmp.Compare(id.index, other.index))
}

// entry is a log entry that has reached a disk or a state machine.
type entry struct {
	id           entryID
	kind         raft.LogType
	checksum     uint32
	previousTerm uint64          // of the entry before it; 0 while that is unknown
	voters       []raft.ServerID // of a configuration
	storedBy     []raft.ServerID // the members whose disks have had it
	committedBy  uint64          // the term of the node that has applied it first; 0 before that
}

// isApplied reports whether raft passes such an entry to the state machine.
func (e *entry) isApplied() bool { return e.kind == raft.LogCommand || e.kind == raft.LogConfiguration }

// ballot is the term and the last vote of a member.
type ballot struct {
	term, voteTerm uint64
	candidate      raft.ServerID
}

// vote is a vote that has reached the disk.
type vote struct {
	candidate raft.ServerID
	logEnd    entryID // of the voter at that moment
}

// member is the disk of a member. It outlasts the member's processes.
type member struct {
	id       raft.ServerID
	name     string
	ballot   ballot
	log      map[uint64]*entry // by index
	snapshot entryID

	// A response may arrive after the disk has changed again, so these fields never forget.
	votes           map[uint64]vote // by term
	highestTerm     uint64
	highestSnapshot uint64
}

func (m *member) noteSnapshot(id entryID) {
	m.snapshot = id
	m.highestSnapshot = max(m.highestSnapshot, id.index)
}

func (m *member) has(e *entry) bool { return m.log[e.id.index] == e || e.id.index <= m.snapshot.index }

func (m *member) logEnd() entryID {
	end := m.snapshot
	for _, e := range m.log {
		if e.id.compare(end) > 0 {
			end = e.id
		}
	}
	return end
}

// diskContent is what a node finds in its data directory.
type diskContent struct {
	ballot   ballot
	snapshot entryID
	entries  []*raft.Log
}

// ledger has all that the members of one cluster have stored and applied.
type ledger struct {
	broken         func(which invariant, format string, args ...any)
	onCommit       func([]kv.Command, []kv.Result, *kv.Machine) // called when the reference has applied an entry
	members        map[raft.ServerID]*member
	leaders        map[uint64]*member // by term
	entries        map[entryID]*entry
	configurations []*entry          // committed or not
	committed      map[uint64]*entry // by index; only those that raft passes to the state machine

	// reference applies each committed entry when the first node does. It never restarts, and loads no
	// snapshot.
	reference *kv.Machine
	states    map[uint64]*kv.View // of reference, by index
}

func (l *ledger) memberOf(id raft.ServerID) *member {
	if l.members[id] == nil {
		l.members[id] = &member{id: id, name: string(id), votes: make(map[uint64]vote)}
	}
	return l.members[id]
}

// entryOf returns the record of an entry that a member has.
func (l *ledger) entryOf(m *member, log *raft.Log) *entry {
	checksum := crc32.ChecksumIEEE(log.Data)
	e := l.entries[idOf(log)]
	if e == nil {
		e = &entry{id: idOf(log), kind: log.Type, checksum: checksum}
		l.entries[e.id] = e
		if log.Type == raft.LogConfiguration {
			e.voters = votersOf(log)
			l.configurations = append(l.configurations, e)
		}
	}
	if e.kind != log.Type || e.checksum != checksum {
		l.broken(matchingLogs, "%v has another content at %s than it had before", e.id, m.name)
	}
	return e
}

func votersOf(configuration *raft.Log) (voters []raft.ServerID) {
	for _, s := range raft.DecodeConfiguration(configuration.Data).Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, s.ID)
		}
	}
	return voters
}

// opened notes what a member's disk has at a start. It returns something that the disk has lost, or "".
func (l *ledger) opened(m *member, found diskContent) (lost string) {
	before := *m
	m.log = make(map[uint64]*entry)
	m.ballot = ballot{}
	m.noteSnapshot(found.snapshot)
	l.stored(m, found.entries)
	l.wroteBallot(m, found.ballot)
	if m.ballot.term < before.ballot.term || m.ballot.voteTerm < before.ballot.voteTerm {
		return fmt.Sprintf("its term %d or its vote in term %d", before.ballot.term, before.ballot.voteTerm)
	}
	if m.snapshot.index < before.snapshot.index {
		return fmt.Sprint("its snapshot up to ", before.snapshot)
	}
	for _, e := range before.log {
		if !m.has(e) {
			return e.id.String()
		}
	}
	return ""
}

// wroteBallot notes the term and the vote that a member's disk has.
func (l *ledger) wroteBallot(m *member, b ballot) {
	if b.term == 0 { // the directory is new, or the scenario has removed it
		m.ballot = b
		return
	}
	if b.term < m.ballot.term {
		l.broken(termOnDisk, "%s has written term %d after term %d", m.name, b.term, m.ballot.term)
	}
	m.ballot = b
	m.highestTerm = max(m.highestTerm, b.term)
	earlier, hasVoted := m.votes[b.voteTerm]
	if !hasVoted {
		m.votes[b.voteTerm] = vote{b.candidate, m.logEnd()}
	} else if earlier.candidate != b.candidate {
		l.broken(oneVote, "%s has voted for %s and for %s in term %d",
			m.name, l.memberOf(earlier.candidate).name, l.memberOf(b.candidate).name, b.voteTerm)
	}
}

// granted checks a vote that a candidate is about to count.
func (l *ledger) granted(voter, candidate *member, req *raft.RequestVoteRequest) {
	written, isWritten := voter.votes[req.Term]
	candidateEnd := entryID{req.LastLogIndex, req.LastLogTerm}
	switch {
	case !isWritten:
		l.broken(voteOnDisk, "%s has voted for %s in term %d, and the last vote on its disk is of term %d",
			voter.name, candidate.name, req.Term, voter.ballot.voteTerm)
	case written.candidate != candidate.id:
		l.broken(oneVote, "%s has voted for %s and for %s in term %d", voter.name, l.memberOf(written.candidate).name, candidate.name, req.Term)
	case candidateEnd.compare(written.logEnd) < 0:
		l.broken(voteForNewerLog, "%s has %v, and has voted in term %d for %s, whose log ends with %v",
			voter.name, written.logEnd, req.Term, candidate.name, candidateEnd)
	}
}

// leads checks a member that sends an append in a term.
func (l *ledger) leads(m *member, term uint64) {
	if leader := l.leaders[term]; leader != nil {
		if leader != m {
			l.broken(oneLeader, "%s and %s lead in term %d", leader.name, m.name, term)
		}
		return
	}
	l.leaders[term] = m
	if m.ballot.term > term { // it is deposed already, and its log may have changed
		return
	}
	for _, e := range l.committed {
		if e.committedBy < term && !m.has(e) {
			l.broken(completeLeader, "%s leads in term %d without %v", m.name, term, e.id)
		}
	}
	voters := l.lastConfiguration(func(e *entry) bool {
		return e.id.term < term && (m.log[e.id.index] == e || e.committedBy != 0 && m.has(e))
	})
	votedForIt := func(id raft.ServerID) bool { return l.memberOf(id).votes[term].candidate == m.id }
	if voters != nil && !isMajority(voters, votedForIt) {
		l.broken(electedLeader, "%s leads in term %d, and the disks of most of %v have no vote for it", m.name, term, l.names(voters))
	}
}

// lastConfiguration returns the voters of the last configuration that matches. It returns nil if there
// is none, as in a cluster that began with a snapshot.
func (l *ledger) lastConfiguration(matches func(*entry) bool) (voters []raft.ServerID) {
	var index uint64
	for _, e := range l.configurations {
		if e.id.index > index && matches(e) {
			index = e.id.index
			voters = e.voters
		}
	}
	return voters
}

func isMajority(voters []raft.ServerID, counts func(raft.ServerID) bool) bool {
	count := 0
	for _, id := range voters {
		if counts(id) {
			count++
		}
	}
	return count > len(voters)/2
}

func (l *ledger) names(ids []raft.ServerID) (names []string) {
	for _, id := range ids {
		names = append(names, l.memberOf(id).name)
	}
	return names
}

// stored notes entries that have reached a member's disk.
func (l *ledger) stored(m *member, logs []*raft.Log) {
	for _, log := range logs {
		e := l.entryOf(m, log)
		if m.log[log.Index] != e {
			l.deleted(m, log.Index, log.Index)
		}
		m.log[log.Index] = e
		if !slices.Contains(e.storedBy, m.id) {
			e.storedBy = append(e.storedBy, m.id)
		}
		if log.Index-1 <= m.snapshot.index { // the snapshot replaces what the log has before
			continue
		}
		previous := m.log[log.Index-1]
		if previous == nil {
			l.broken(matchingLogs, "%s has stored %v after a gap", m.name, e.id)
			continue
		}
		e.previousTerm = cmp.Or(e.previousTerm, previous.id.term)
		if e.previousTerm != previous.id.term {
			l.broken(matchingLogs, "%s has stored %v after %v, and another node after term %d", m.name, e.id, previous.id, e.previousTerm)
		}
	}
}

// deleted notes that a member removes entries from its disk. A leader that was deposed before an entry
// was committed may still replace it on a member that knows no later term (figure 8 of the paper).
func (l *ledger) deleted(m *member, from, to uint64) {
	for index := from; index <= to; index++ {
		e := m.log[index]
		delete(m.log, index)
		isCommitted := e != nil && e.committedBy != 0 && e.committedBy <= m.ballot.term
		if isCommitted && index > m.snapshot.index {
			l.broken(keepsCommitted, "%s removes %v, and its snapshot ends with %v", m.name, e.id, m.snapshot)
		}
	}
}

// acknowledged checks a successful response to an append, which the leader is about to count. raft has
// counted the leader's own copy already.
func (l *ledger) acknowledged(follower, leader *member, req *raft.AppendEntriesRequest) {
	if follower.highestTerm < req.Term {
		l.broken(termOnDisk, "%s follows %s in term %d, and its disk has term %d", follower.name, leader.name, req.Term, follower.highestTerm)
	}
	if n := len(req.Entries); n > 0 {
		l.mustHaveStored(follower, idOf(req.Entries[n-1]))
		l.mustHaveStored(leader, idOf(req.Entries[n-1]))
	}
}

func (l *ledger) mustHaveStored(m *member, id entryID) {
	e := l.entries[id]
	isStored := e != nil && slices.Contains(e.storedBy, m.id)
	if !isStored && id.index > m.highestSnapshot {
		l.broken(acknowledgedDisk, "the leader counts %v for %s, whose disk ends with %v", id, m.name, m.logEnd())
	}
}

// applies checks the entries that a member is about to apply to a state that ends at an index.
func (l *ledger) applies(m *member, index uint64, logs []*raft.Log) {
	for _, log := range logs {
		if log.Index <= index {
			l.broken(appliedInOrder, "%s applies entry %d after entry %d", m.name, log.Index, index)
		}
		for index++; index < log.Index; index++ {
			isInLog := index > m.snapshot.index && m.log[index] != nil && m.log[index].isApplied()
			if isInLog || l.committed[index] != nil {
				l.broken(appliedInOrder, "%s applies entry %d without entry %d", m.name, log.Index, index)
			}
		}
		e := l.entryOf(m, log)
		if log.Index > l.reference.Index() {
			l.commit(m, e, log)
		} else if first := l.committed[log.Index]; first != e {
			l.broken(equalEntries, "%s applies %v, and another node has applied another entry at this index", m.name, e.id)
		}
	}
}

// commit checks an entry that a member is the first to apply, and applies it to the reference.
func (l *ledger) commit(m *member, e *entry, log *raft.Log) {
	voters := l.lastConfiguration(func(c *entry) bool { return c.committedBy != 0 })
	hasStored := func(id raft.ServerID) bool { return slices.Contains(e.storedBy, id) }
	// A leader counts by the last configuration in its log, even if that follows the entry.
	isLaterMajority := func(c *entry) bool { return c.id.index >= e.id.index && isMajority(c.voters, hasStored) }
	if voters != nil && !isMajority(voters, hasStored) && !slices.ContainsFunc(l.configurations, isLaterMajority) {
		l.broken(majorityOnDisk, "%s applies %v, which only %v of the voters %v have stored", m.name, e.id, l.names(e.storedBy), l.names(voters))
	}
	if voters != nil && e.voters != nil && differences(voters, e.voters) > 1 {
		l.broken(oneChange, "%v changes them from %v to %v", e.id, l.names(voters), l.names(e.voters))
	}
	e.committedBy = max(m.ballot.term, e.id.term)
	l.committed[log.Index] = e
	var decoded kv.Entry
	var results []kv.Result
	if log.Type == raft.LogCommand && kv.DecodeEntry(log.Data, &decoded) == nil {
		results = l.reference.Apply(log.Index, log.Term, &decoded, nil)
	} else {
		l.reference.Advance(log.Index, log.Term)
	}
	l.states[log.Index] = l.reference.View()
	l.onCommit(decoded.Commands, results, l.reference)
}

// differences returns how many members are in only one of two lists.
func differences(a, b []raft.ServerID) int {
	all := make(map[raft.ServerID]bool)
	for _, id := range slices.Concat(a, b) {
		all[id] = slices.Contains(a, id) && slices.Contains(b, id)
	}
	maps.DeleteFunc(all, func(_ raft.ServerID, isInBoth bool) bool { return isInBoth })
	return len(all)
}

// loaded checks the state with which a member starts. The first state of a cluster, which is not empty
// after a recovery, becomes that of the reference.
func (l *ledger) loaded(m *member, state *kv.View) {
	if l.reference != nil {
		l.compare(m, state)
		return
	}
	var encoded bytes.Buffer
	_, _ = state.WriteTo(&encoded) // a buffer never fails
	l.reference = new(kv.Machine)
	if state.Index() > 0 {
		l.reference, _ = kv.ReadSnapshot(&encoded) // the node has just read the same state
	}
	l.states[state.Index()] = l.reference.View()
}

// restored checks the state of a snapshot that has replaced a state that ended at an index.
func (l *ledger) restored(m *member, index uint64, state *kv.View) {
	if state.Index() < index {
		l.broken(appliedInOrder, "a snapshot takes %s back from entry %d to entry %d", m.name, index, state.Index())
	}
	l.compare(m, state)
}

// compare checks that a member's state is that of the reference at the same index.
func (l *ledger) compare(m *member, state *kv.View) {
	if state.Index() == 0 {
		return
	}
	if want := l.states[state.Index()]; want == nil || want.Hash() != state.Hash() {
		l.broken(equalStates, "the state of %s at entry %d is not the result of the committed entries", m.name, state.Index())
	}
}
