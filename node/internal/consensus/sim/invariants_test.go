package sim

import (
	"bytes"
	"cmp"
	"fmt"
	"hash/crc32"
	"hash/maphash"
	"maps"
	"slices"
	"sync"

	"github.com/dengine/dengine/node/internal/kv"
	"github.com/hashicorp/raft"
)

// An invariant is a property that must always hold. Its text appears in failure messages.
type invariant string

// Raft's invariants, from figures 2 and 3 of the paper and chapter 4 of Ongaro's thesis. Each is
// checked at the earliest point where it could be violated, because a violation only becomes
// visible to clients after further, unlikely faults.
const (
	oneVote            invariant = "a node votes at most once per term"
	voteOnDisk         invariant = "a vote is on disk before it is counted"
	upToDateCandidate  invariant = "a node only votes for a candidate whose log is at least as up to date as its own"
	termOnDisk         invariant = "a node's term is on disk and never decreases"
	oneLeader          invariant = "each term has at most one leader"
	electedLeader      invariant = "a leader has the votes of a majority"
	leaderCompleteness invariant = "a leader has all committed entries"
	logMatching        invariant = "logs that share an entry are identical up to that entry"
	appendOnDisk       invariant = "an append is on both the follower's and the leader's disk before it is counted"
	majorityOnDisk     invariant = "every committed entry is stored by a majority"
	committedRetained  invariant = "a committed entry is only deleted once a snapshot covers it"
	durableStorage     invariant = "stored data survives a restart"
	equalEntries       invariant = "all nodes apply the same entry at each index"
	appliedInOrder     invariant = "a node applies each committed entry exactly once, in order"
	equalStates        invariant = "all nodes have the same state at each index"
	oneChange          invariant = "the voters change one at a time"
)

// invariants checks a running simulation, based on what each node's probe reports.
type invariants struct {
	mu         sync.Mutex // also guards the ledgers
	report     func(string)
	reported   map[invariant]bool
	ledgers    map[string]*ledger // keyed by cluster id
	dirSwapped map[int]bool       // hosts whose data directory was swapped since they last started
	model      *model             // nil unless a workload is running
}

func newInvariants(report func(string)) *invariants {
	return &invariants{
		report:     report,
		reported:   make(map[invariant]bool),
		ledgers:    make(map[string]*ledger),
		dirSwapped: make(map[int]bool),
	}
}

const violationPrefix = "broken invariant: "

// violated reports a violation, at most once per invariant. v.mu must be held.
func (v *invariants) violated(inv invariant, format string, args ...any) {
	if !v.reported[inv] {
		v.reported[inv] = true
		v.report(violationPrefix + string(inv) + ": " + fmt.Sprintf(format, args...))
	}
}

// waive disables the given invariants. It is used by scenarios that deliberately break Raft's
// assumptions, such as by rolling back the data directories of a majority.
func (v *invariants) waive(waived ...invariant) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, inv := range waived {
		v.reported[inv] = true
	}
}

// markDirSwapped allows the next node on host to start without data that it had previously stored.
func (v *invariants) markDirSwapped(host int) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.dirSwapped[host] = true
}

func (v *invariants) onCommit(commands []kv.Command, results []kv.Result, state *kv.Machine) {
	if v.model != nil {
		v.model.commit(commands, results, state.Items())
	}
}

func (v *invariants) ledgerFor(cluster string) *ledger {
	if v.ledgers[cluster] == nil {
		v.ledgers[cluster] = &ledger{
			violated:  v.violated,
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

func newEntryID(l *raft.Log) entryID { return entryID{l.Index, l.Term} }

func (id entryID) String() string { return fmt.Sprintf("entry %d of term %d", id.index, id.term) }

// compare orders entries by term and then by index, which is how Raft decides which log is more up
// to date.
func (id entryID) compare(other entryID) int {
	return cmp.Or(cmp.Compare(id.term, other.term), cmp.Compare(id.index, other.index))
}

// entry is a log entry that has reached a disk or a state machine.
type entry struct {
	id           entryID
	kind         raft.LogType
	checksum     uint32
	previousTerm uint64          // term of the preceding entry, or 0 if not yet known
	voters       []raft.ServerID // only set for configuration entries
	storedBy     []raft.ServerID // members that have ever stored this entry
	commitTerm   uint64          // term of the first node to apply it, or 0 if none has
}

// reachesFSM reports whether raft passes entries of this type to the state machine.
func (e *entry) reachesFSM() bool {
	return e.kind == raft.LogCommand || e.kind == raft.LogConfiguration
}

// A ballot holds a member's current term and most recent vote.
type ballot struct {
	term, voteTerm uint64
	candidate      raft.ServerID
}

// A vote records a vote that has been written to disk.
type vote struct {
	candidate raft.ServerID
	lastEntry entryID // the voter's last entry when it voted
}

// A member mirrors the contents of one member's disk. It persists across restarts.
type member struct {
	id       raft.ServerID
	name     string
	ballot   ballot
	log      map[uint64]*entry // keyed by index
	snapshot entryID

	// These fields are cumulative, because the disk may have changed again by the time a response
	// arrives.
	votes           map[uint64]vote // keyed by term
	highestTerm     uint64
	highestSnapshot uint64
}

func (m *member) recordSnapshot(id entryID) {
	m.snapshot = id
	m.highestSnapshot = max(m.highestSnapshot, id.index)
}

func (m *member) has(e *entry) bool { return m.log[e.id.index] == e || e.id.index <= m.snapshot.index }

func (m *member) lastEntry() entryID {
	end := m.snapshot
	for _, e := range m.log {
		if e.id.compare(end) > 0 {
			end = e.id
		}
	}
	return end
}

// diskContent is the state of a data directory at startup.
type diskContent struct {
	ballot   ballot
	snapshot entryID
	entries  []*raft.Log
}

// A ledger records everything that the members of one cluster have stored and applied.
type ledger struct {
	// Callbacks supplied by invariants.ledgerFor.
	violated func(inv invariant, format string, args ...any)
	onCommit func([]kv.Command, []kv.Result, *kv.Machine) // called after reference applies an entry

	members        map[raft.ServerID]*member
	leaders        map[uint64]*member // keyed by term
	entries        map[entryID]*entry
	configurations []*entry          // includes uncommitted ones
	committed      map[uint64]*entry // keyed by index; only entries that reach the state machine

	// reference is the state machine that all nodes are compared with. It applies each entry as
	// soon as any node does, and never restarts or installs a snapshot.
	reference *kv.Machine
	states    map[uint64]*kv.View // the reference state at each index
}

func (l *ledger) memberFor(id raft.ServerID) *member {
	if l.members[id] == nil {
		l.members[id] = &member{id: id, name: string(id), votes: make(map[uint64]vote)}
	}
	return l.members[id]
}

// entryFor returns the ledger's record for log, creating it if necessary, and checks that m's copy
// matches.
func (l *ledger) entryFor(m *member, log *raft.Log) *entry {
	checksum := crc32.ChecksumIEEE(log.Data)
	e := l.entries[newEntryID(log)]
	if e == nil {
		e = &entry{id: newEntryID(log), kind: log.Type, checksum: checksum}
		l.entries[e.id] = e
		if log.Type == raft.LogConfiguration {
			e.voters = decodeVoters(log)
			l.configurations = append(l.configurations, e)
		}
	}

	if e.kind != log.Type || e.checksum != checksum {
		l.violated(logMatching, "%v on %s differs from an entry seen earlier with the same index and term", e.id, m.name)
	}
	return e
}

func decodeVoters(configuration *raft.Log) (voters []raft.ServerID) {
	for _, s := range raft.DecodeConfiguration(configuration.Data).Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, s.ID)
		}
	}
	return voters
}

// opened records the contents of a member's disk at startup. If previously stored data is missing,
// it returns a description of one missing item.
func (l *ledger) opened(m *member, found diskContent) (lost string) {
	before := *m
	m.log = make(map[uint64]*entry)
	m.ballot = ballot{}
	m.recordSnapshot(found.snapshot)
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

// wroteBallot records the term and vote that are now on a member's disk.
func (l *ledger) wroteBallot(m *member, b ballot) {
	if b.term == 0 { // the directory is new or was deleted by the scenario
		m.ballot = b
		return
	}

	if b.term < m.ballot.term {
		l.violated(termOnDisk, "%s wrote term %d after term %d", m.name, b.term, m.ballot.term)
	}
	m.ballot = b
	m.highestTerm = max(m.highestTerm, b.term)

	earlier, ok := m.votes[b.voteTerm]
	if !ok {
		m.votes[b.voteTerm] = vote{b.candidate, m.lastEntry()}
	} else if earlier.candidate != b.candidate {
		l.violated(oneVote, "%s voted for both %s and %s in term %d",
			m.name, l.memberFor(earlier.candidate).name, l.memberFor(b.candidate).name, b.voteTerm)
	}
}

// granted checks a vote that a candidate is about to count.
func (l *ledger) granted(voter, candidate *member, req *raft.RequestVoteRequest) {
	written, ok := voter.votes[req.Term]
	candidateLast := entryID{req.LastLogIndex, req.LastLogTerm}
	switch {
	case !ok:
		l.violated(voteOnDisk, "%s voted for %s in term %d, but its last stored vote is from term %d",
			voter.name, candidate.name, req.Term, voter.ballot.voteTerm)
	case written.candidate != candidate.id:
		l.violated(oneVote, "%s voted for both %s and %s in term %d",
			voter.name, l.memberFor(written.candidate).name, candidate.name, req.Term)
	case candidateLast.compare(written.lastEntry) < 0:
		l.violated(upToDateCandidate, "%s has %v but voted in term %d for %s, whose log ends with %v",
			voter.name, written.lastEntry, req.Term, candidate.name, candidateLast)
	}
}

// actsAsLeader is called when m sends an append, and checks that m is the legitimate leader of
// term.
func (l *ledger) actsAsLeader(m *member, term uint64) {
	if leader := l.leaders[term]; leader != nil {
		if leader != m {
			l.violated(oneLeader, "%s and %s are both leaders in term %d", leader.name, m.name, term)
		}
		return
	}
	l.leaders[term] = m

	if m.ballot.term > term { // already deposed, so its log may have changed
		return
	}
	for _, e := range l.committed {
		if e.commitTerm < term && !m.has(e) {
			l.violated(leaderCompleteness, "%s is the leader in term %d but is missing %v", m.name, term, e.id)
		}
	}

	voters := l.lastConfiguration(func(e *entry) bool {
		return e.id.term < term && (m.log[e.id.index] == e || e.commitTerm != 0 && m.has(e))
	})
	votedForLeader := func(id raft.ServerID) bool { return l.memberFor(id).votes[term].candidate == m.id }
	if voters != nil && !isMajority(voters, votedForLeader) {
		l.violated(electedLeader, "%s is the leader in term %d without stored votes from a majority of %v",
			m.name, term, l.names(voters))
	}
}

// lastConfiguration returns the voters in the latest matching configuration. It returns nil if
// there is none, which can happen if the cluster was created from a snapshot.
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
		names = append(names, l.memberFor(id).name)
	}
	return names
}

// stored records that entries have been written to a member's disk.
func (l *ledger) stored(m *member, logs []*raft.Log) {
	for _, log := range logs {
		e := l.entryFor(m, log)
		if m.log[log.Index] != e {
			l.deleted(m, log.Index, log.Index)
		}
		m.log[log.Index] = e
		if !slices.Contains(e.storedBy, m.id) {
			e.storedBy = append(e.storedBy, m.id)
		}

		if log.Index-1 <= m.snapshot.index { // the preceding entry is covered by the snapshot
			continue
		}
		previous := m.log[log.Index-1]
		if previous == nil {
			l.violated(logMatching, "%s stored %v, leaving a gap in its log", m.name, e.id)
			continue
		}
		e.previousTerm = cmp.Or(e.previousTerm, previous.id.term)
		if e.previousTerm != previous.id.term {
			l.violated(logMatching, "%s stored %v after %v, but on another node it follows an entry of term %d",
				m.name, e.id, previous.id, e.previousTerm)
		}
	}
}

// deleted records that a member is deleting entries from its disk. Note that a leader deposed
// before an entry was committed can legitimately overwrite it on a member that has not seen a later
// term (figure 8 of the paper).
func (l *ledger) deleted(m *member, from, to uint64) {
	for index := from; index <= to; index++ {
		e := m.log[index]
		delete(m.log, index)
		committed := e != nil && e.commitTerm != 0 && e.commitTerm <= m.ballot.term
		if committed && index > m.snapshot.index {
			l.violated(committedRetained, "%s deleted %v, which is committed, but its snapshot ends with %v", m.name, e.id, m.snapshot)
		}
	}
}

// acknowledged checks a successful append response before the leader counts it. By this point raft
// has already counted the leader's own copy.
func (l *ledger) acknowledged(follower, leader *member, req *raft.AppendEntriesRequest) {
	if follower.highestTerm < req.Term {
		l.violated(termOnDisk, "%s acknowledged %s in term %d, but its stored term is %d",
			follower.name, leader.name, req.Term, follower.highestTerm)
	}
	if n := len(req.Entries); n > 0 {
		l.checkStored(follower, newEntryID(req.Entries[n-1]))
		l.checkStored(leader, newEntryID(req.Entries[n-1]))
	}
}

func (l *ledger) checkStored(m *member, id entryID) {
	e := l.entries[id]
	stored := e != nil && slices.Contains(e.storedBy, m.id)
	if !stored && id.index > m.highestSnapshot {
		l.violated(appendOnDisk, "the leader counted %v as stored on %s, whose log ends with %v", id, m.name, m.lastEntry())
	}
}

// applying checks the entries that a member is about to apply. index is the member's last applied
// index.
func (l *ledger) applying(m *member, index uint64, logs []*raft.Log) {
	for _, log := range logs {
		if log.Index <= index {
			l.violated(appliedInOrder, "%s applied entry %d after entry %d", m.name, log.Index, index)
		}
		for index++; index < log.Index; index++ {
			inLog := index > m.snapshot.index && m.log[index] != nil && m.log[index].reachesFSM()
			if inLog || l.committed[index] != nil {
				l.violated(appliedInOrder, "%s applied entry %d but skipped entry %d", m.name, log.Index, index)
			}
		}

		e := l.entryFor(m, log)
		if log.Index > l.reference.Index() {
			l.commit(m, e, log)
		} else if first := l.committed[log.Index]; first != e {
			l.violated(equalEntries, "%s applied %v, but another node applied a different entry at that index", m.name, e.id)
		}
	}
}

// commit checks an entry the first time any member applies it, and then applies it to the reference
// state machine.
func (l *ledger) commit(m *member, e *entry, log *raft.Log) {
	voters := l.lastConfiguration(func(c *entry) bool { return c.commitTerm != 0 })
	hasStored := func(id raft.ServerID) bool { return slices.Contains(e.storedBy, id) }
	// A leader computes the majority from the latest configuration in its log, which may come after
	// e.
	isLaterMajority := func(c *entry) bool { return c.id.index >= e.id.index && isMajority(c.voters, hasStored) }
	if voters != nil && !isMajority(voters, hasStored) && !slices.ContainsFunc(l.configurations, isLaterMajority) {
		l.violated(majorityOnDisk, "%s applied %v, which is only stored on %v out of the voters %v",
			m.name, e.id, l.names(e.storedBy), l.names(voters))
	}
	if voters != nil && e.voters != nil && countDifferences(voters, e.voters) > 1 {
		l.violated(oneChange, "%v changed the voters from %v to %v", e.id, l.names(voters), l.names(e.voters))
	}

	e.commitTerm = max(m.ballot.term, e.id.term)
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

// countDifferences returns the size of the symmetric difference of a and b.
func countDifferences(a, b []raft.ServerID) int {
	all := make(map[raft.ServerID]bool)
	for _, id := range slices.Concat(a, b) {
		all[id] = slices.Contains(a, id) && slices.Contains(b, id)
	}
	maps.DeleteFunc(all, func(_ raft.ServerID, inBoth bool) bool { return inBoth })
	return len(all)
}

// loaded checks a member's state at startup. The first state loaded in a cluster initialises the
// reference, since a recovered cluster does not start out empty.
func (l *ledger) loaded(m *member, state *kv.View) {
	if l.reference != nil {
		l.compare(m, state)
		return
	}

	var encoded bytes.Buffer
	_, _ = state.WriteTo(&encoded) // writes to a bytes.Buffer cannot fail
	l.reference = new(kv.Machine)
	if state.Index() > 0 {
		l.reference, _ = kv.ReadSnapshot(&encoded) // cannot fail, since the node just loaded the same state
	}
	l.states[state.Index()] = l.reference.View()
}

// restored checks a member's state after it installs a snapshot. index is its applied index before
// the install.
func (l *ledger) restored(m *member, index uint64, state *kv.View) {
	if state.Index() < index {
		l.violated(appliedInOrder, "a snapshot rolled %s back from entry %d to entry %d", m.name, index, state.Index())
	}
	l.compare(m, state)
}

// compare checks a member's state against the reference state at the same index.
func (l *ledger) compare(m *member, state *kv.View) {
	if state.Index() == 0 {
		return
	}
	if want := l.states[state.Index()]; want == nil || fingerprint(want) != fingerprint(state) {
		l.violated(equalStates, "the state of %s at entry %d differs from the reference state", m.name, state.Index())
	}
}

var fingerprintSeed = maphash.MakeSeed()

// fingerprint is like kv.View.Hash but much faster, which matters because scenarios with megabytes
// of state compare it many times.
func fingerprint(state *kv.View) uint64 {
	var h maphash.Hash
	h.SetSeed(fingerprintSeed)
	_, _ = state.WriteTo(&h) // writing to a hash never fails
	return h.Sum64()
}
