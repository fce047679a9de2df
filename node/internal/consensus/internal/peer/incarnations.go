package peer

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"sync"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/node/internal/syncs"
	"go.uber.org/zap"
)

// A node that starts from an older copy of its data directory lacks the entries and votes that it
// has acknowledged since then. Raft cannot cope with that: if another node is down, acknowledged
// writes may be lost, or one term may get two leaders.
//
// Therefore, each start of a node from a directory is an incarnation. The directory counts them, and
// has their ids. On each connection, both sides state their last incarnations, and each node stores
// the latest incarnation of every member. If a member then comes with an earlier incarnation, or with
// a different history, its directory is an older copy. All peers refuse that process, so it cannot
// vote or acknowledge.
//
// Restarting a copy many times does not hide it. Each side of a handshake asks for the ids of the
// incarnations that it knows of the other side, however old they are. A directory forgets ids only when
// all members have accepted a later incarnation.
//
// Two cases are not detected. A copy may have been made while the node ran, and restored before the
// next start. Or all members that know of a later incarnation may be down.
//
// A member that has just joined, or was down, has missed incarnations. If it met an older copy first,
// it would accept the copy, and then refuse the newest directory. So the response to each handshake
// passes on the incarnations that the acceptor knows. Only the caller learns from it, because it has
// chosen a member, and reached it at its address. A node that joins also gets hints with the cluster's
// key. A member that was down, and meets the copy before any node that knows better, is still misled.
// The operator must then empty the directory.

// IncarnationsFile is the name of the file with the incarnations in a data directory.
const IncarnationsFile = "starts.json"

// ErrOlderCopy means that a data directory was started again after this copy of it was made.
var ErrOlderCopy = errors.New("the data directory is an older copy")

// errHistoryChanged aborts a handshake during which this node has learned of an incarnation that it has
// not asked for. The next handshake asks for it.
var errHistoryChanged = errors.New("this node learned of another start of the member during the handshake")

// statedIncarnations is how many of its last incarnations a node states without being asked.
const statedIncarnations = 16

// incarnation is one start of a data directory.
type incarnation struct {
	Number uint64 `json:"number"`         // counts the directory's incarnations from 1
	ID     string `json:"run"`            // random id of the incarnation
	Name   string `json:"name,omitempty"` // of the member
}

// incarnationHistory is what a node states about the incarnations of its directory.
type incarnationHistory struct {
	Number uint64   `json:"incarnation_number,omitempty"`  // number of the current incarnation; 0 if the peer does not state it
	IDs    []string `json:"incarnation_history,omitempty"` // ids of the last incarnations, the current one at the end
	// Requested has the ids that the other side has asked for, by number. An id is empty if the
	// directory has forgotten it.
	Requested map[uint64]string `json:"incarnations_requested,omitempty"`
}

// storedHistory is an incarnationHistory with the JSON keys of IncarnationsFile.
type storedHistory struct {
	Number uint64   `json:"start,omitempty"`
	IDs    []string `json:"runs,omitempty"`
}

// current returns the last incarnation of a history, or the zero value if the history is empty.
func (h incarnationHistory) current() incarnation {
	if len(h.IDs) == 0 {
		return incarnation{}
	}
	return incarnation{Number: h.Number, ID: h.IDs[len(h.IDs)-1]}
}

// idOf returns the id of an earlier or the current incarnation. isStated is false if the history
// says nothing about that incarnation.
func (h incarnationHistory) idOf(number uint64) (id string, isStated bool) {
	count := uint64(len(h.IDs))
	if age := h.Number - number; number <= h.Number && age < count {
		return h.IDs[count-1-age], true
	}
	id, isStated = h.Requested[number]
	return id, isStated
}

// contradicts reports whether the history proves that its directory has not had the incarnation s.
// No history contradicts the zero incarnation.
func (h incarnationHistory) contradicts(s incarnation) bool {
	id, _ := h.idOf(s.Number)
	return s.Number > h.Number || (id != "" && id != s.ID)
}

// omits reports whether the history says nothing about the incarnation s, which is not the zero one.
func (h incarnationHistory) omits(s incarnation) bool {
	_, isStated := h.idOf(s.Number)
	return s.Number > 0 && !isStated
}

// Incarnations has the incarnations of this node's directory and the latest known incarnation of each
// member, and stores them in a file.
type Incarnations struct {
	path string

	writing syncs.Mutex // held while the file is written

	mu               sync.Mutex
	changes, written uint64            // how many changes Stored has had, and how many of them the file has
	lastChange       map[string]uint64 // the number of the last change of each member's incarnation
	Stored           struct {
		Own     uint64                 `json:"own"`
		IDs     []string               `json:"runs"`
		Members map[string]incarnation `json:"members"` // by member id
		// Histories has the history that ends with each incarnation in Members.
		Histories map[string]storedHistory `json:"histories,omitempty"`
		// Unlinked has the incarnation that this node knew of a member before another member passed on
		// a history that does not reach back to it. The member's directory must have had both.
		Unlinked map[string]incarnation `json:"unlinked,omitempty"`
		Hints    map[string]incarnation `json:"hints,omitempty"` // see noteHints
	}
}

// OpenIncarnations reads the file at path, or creates it, and adds a new incarnation with this id.
func OpenIncarnations(path, id string) (*Incarnations, error) {
	s := &Incarnations{path: path, lastChange: make(map[string]uint64)}
	if err := datadir.ReadJSON(filepath.Dir(path), path, &s.Stored); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if s.Stored.Members == nil {
		s.Stored.Members = map[string]incarnation{}
	}
	if s.Stored.Histories == nil {
		s.Stored.Histories = map[string]storedHistory{}
	}
	if s.Stored.Unlinked == nil {
		s.Stored.Unlinked = map[string]incarnation{}
	}
	s.Stored.Own++
	s.Stored.IDs = append(s.Stored.IDs, id)
	return s, datadir.WriteJSON(path, s.Stored)
}

// history returns what this node states about its own incarnations to a peer that has asked for the
// ids of those with some numbers.
func (s *Incarnations) history(requested ...uint64) incarnationHistory {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := incarnationHistory{Number: s.Stored.Own, IDs: s.Stored.IDs}
	stated := incarnationHistory{Number: all.Number, IDs: lastIDs(all.IDs), Requested: map[uint64]string{}}
	for _, number := range requested {
		stated.Requested[number], _ = all.idOf(number)
	}
	return stated
}

// Includes reports whether this node's directory remembers an incarnation with this id.
func (s *Incarnations) Includes(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.Stored.IDs, id)
}

// lastIDs returns the ids that a node states without being asked.
func lastIDs(ids []string) []string { return ids[max(0, len(ids)-statedIncarnations):] }

// request returns the numbers of the incarnations whose ids a member must state in a handshake.
func (s *Incarnations) request(member string) (numbers []uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, known := range []incarnation{s.Stored.Members[member], s.Stored.Unlinked[member], s.Stored.Hints[member]} {
		if known.Number > 0 {
			numbers = append(numbers, known.Number)
		}
	}
	return numbers
}

// forgetEarlier drops the ids of this directory's earlier incarnations. Call it only when all members
// have accepted the current one. Most calls write nothing, because a few more ids do no harm.
func (s *Incarnations) forgetEarlier() error {
	s.mu.Lock()
	if len(s.Stored.IDs) > 2*statedIncarnations {
		s.Stored.IDs = lastIDs(s.Stored.IDs)
		s.noteChange(noMember)
	}
	s.mu.Unlock()
	return s.save(noMember)
}

// noMember stands for the changes that no handshake waits for.
const noMember = ""

// noteChange makes the next call of save for a member write the file. The caller holds s.mu.
func (s *Incarnations) noteChange(member string) {
	s.changes++
	s.lastChange[member] = s.changes
}

// knows reports whether a member has stated an incarnation to this node before.
func (s *Incarnations) knows(member string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Stored.Members[member].Number > 0
}

// KnowsName reports whether a member with this name has stated an incarnation to this node before.
func (s *Incarnations) KnowsName(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, known := range s.Stored.Members {
		if known.Name == name {
			return true
		}
	}
	return false
}

// noteIncarnation stores the incarnation that a member states. It returns an error that wraps
// ErrOlderCopy if this node knows of a later incarnation of the same directory.
//
// If isProven is false, the caller may be a copy of the member's directory elsewhere. The incarnation
// is then checked but not stored, because otherwise the copy could discredit the original.
func (s *Incarnations) noteIncarnation(member, name string, history incarnationHistory, isProven bool) error {
	if err := s.update(member, name, history, isProven); err != nil {
		return err
	}
	return s.save(member)
}

// noteHints notes the incarnations that came with the cluster's key; save(noMember) stores them. A node
// that joins cannot verify their sender yet, so they are not a reason to refuse a member. They only keep
// this node from storing an incarnation that contradicts them, for which it would later refuse the
// newest directory.
func (s *Incarnations) noteHints(histories map[string]incarnationHistory) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Stored.Hints = make(map[string]incarnation, len(histories))
	for member, history := range histories {
		s.Stored.Hints[member] = history.current()
	}
	s.noteChange(noMember)
}

// update is noteIncarnation without the write to the disk.
func (s *Incarnations) update(member, name string, history incarnationHistory, isProven bool) error {
	if history.current().Number == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.Stored.Members[member]
	unlinked, hasUnlinked := s.Stored.Unlinked[member]
	switch {
	case history.contradicts(known), history.contradicts(unlinked):
		return fmt.Errorf("%w: member %s has been restarted since the copy was made (this is incarnation %d). "+
			"The copy is missing acknowledged writes and votes", ErrOlderCopy, member, history.Number)
	case history.omits(known), history.omits(unlinked):
		return errHistoryChanged
	case !isProven, history.contradicts(s.Stored.Hints[member]):
		return nil
	}
	if hasUnlinked {
		delete(s.Stored.Unlinked, member)
		s.noteChange(member)
	}
	delete(s.Stored.Hints, member)
	s.setLatest(member, name, history)
	return nil
}

// notePassedOn notes a history of a member that another member has passed on, if it is new. save
// stores it.
func (s *Incarnations) notePassedOn(member, name string, history incarnationHistory) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isNewsLocked(member, history) {
		return
	}
	known := s.Stored.Members[member]
	if _, hasUnlinked := s.Stored.Unlinked[member]; !hasUnlinked && history.omits(known) {
		s.Stored.Unlinked[member] = known
	}
	s.setLatest(member, name, history)
}

// setLatest makes a history the latest one of a member. The caller holds s.mu.
func (s *Incarnations) setLatest(member, name string, history incarnationHistory) {
	known := s.Stored.Members[member]
	latest := history.current()
	// name is empty if the member was removed during the handshake. KnowsName needs it most then.
	latest.Name = cmp.Or(name, known.Name)
	if latest == known {
		return
	}
	s.Stored.Members[member] = latest
	s.Stored.Histories[member] = storedHistory{history.Number, history.IDs}
	s.noteChange(member)
}

// save returns when the file has the latest known incarnations of some members. Callers that wait at
// the same time share one write, because a disk may take seconds for each. The incarnations of other
// members do not count: a disk that is full or hangs must not keep this node from the members that it
// knows.
func (s *Incarnations) save(members ...string) error {
	s.mu.Lock()
	var needed uint64
	for _, member := range members {
		needed = max(needed, s.lastChange[member])
	}
	isSaved := s.written >= needed
	s.mu.Unlock()
	if isSaved {
		return nil
	}
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.Lock()
	isSaved = s.written >= needed
	changes := s.changes
	stored := s.Stored
	stored.Members = maps.Clone(stored.Members)
	stored.Histories = maps.Clone(stored.Histories)
	stored.Unlinked = maps.Clone(stored.Unlinked)
	stored.Hints = maps.Clone(stored.Hints)
	s.mu.Unlock()
	if isSaved {
		return nil
	}
	if err := datadir.WriteJSON(s.path, stored); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.written = changes
	return nil
}

// histories returns the latest known incarnations of the members, by member id.
func (s *Incarnations) histories() map[string]incarnationHistory {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make(map[string]incarnationHistory, len(s.Stored.Histories))
	for member, history := range s.Stored.Histories {
		out[member] = incarnationHistory{Number: history.Number, IDs: history.IDs}
	}
	return out
}

// incarnationsFor returns what this node passes on to a member: the incarnations of the other ones.
func (p *Port) incarnationsFor(member string) map[string]incarnationHistory {
	others := p.Incarnations.histories()
	maps.DeleteFunc(others, func(id string, _ incarnationHistory) bool { return id == member || p.Node.NameOf(id) == "" })
	return others
}

// isNews reports whether a history of a member is later than the one that this node knows, and
// contradicts nothing that it knows.
func (s *Incarnations) isNews(member string, history incarnationHistory) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.isNewsLocked(member, history)
}

// isNewsLocked is isNews for a caller that holds s.mu.
func (s *Incarnations) isNewsLocked(member string, history incarnationHistory) bool {
	known := s.Stored.Members[member]
	isContradicted := slices.ContainsFunc([]incarnation{known, s.Stored.Unlinked[member], s.Stored.Hints[member]}, history.contradicts)
	return history.current().Number > known.Number && !isContradicted
}

// learnIncarnations stores the incarnations that a member has passed on, if they continue those that
// this node knows. It works in the background, because it first asks whether the sender is still a
// member.
func (p *Port) learnIncarnations(sender string, histories map[string]incarnationHistory) {
	isOld := func(member string, history incarnationHistory) bool {
		return member == p.self.Member || !p.Incarnations.isNews(member, history)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.remoteOf(sender)
	maps.DeleteFunc(histories, isOld)
	if len(histories) == 0 || r.isLearning || p.ctx.Err() != nil {
		return
	}
	r.isLearning = true
	p.wg.Go(func() {
		// Most updates arrive from the members themselves a moment later, for example after all nodes
		// have restarted, and then there is no need to ask the others.
		clock.Sleep(p.ctx, refillPause)
		maps.DeleteFunc(histories, isOld)
		if len(histories) > 0 && !p.Node.WasRemoved(sender) && p.ctx.Err() == nil {
			for member, history := range histories {
				p.Incarnations.notePassedOn(member, p.Node.NameOf(member), history)
			}
			p.warnIfUnsaved(p.Incarnations.save(slices.Collect(maps.Keys(histories))...))
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		r.isLearning = false
	})
}

// warnIfUnsaved logs the error of a write of the incarnations that no handshake depends on.
func (p *Port) warnIfUnsaved(err error) {
	if err != nil {
		p.Log.Warn("failed to store member incarnations", zap.Error(err))
	}
}
