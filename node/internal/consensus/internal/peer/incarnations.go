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

// A node started from an older copy of its data directory has forgotten the entries and votes that
// it acknowledged after the copy was made. Raft cannot tolerate this. If another node is down,
// acknowledged writes can be lost or two leaders can be elected in one term.
//
// To detect this, each startup from a directory, called an incarnation, is recorded there with a
// number and a random ID. Both sides of a connection report their recent incarnations, and each
// node stores the latest one for every member. A member that later reports an earlier incarnation
// or a diverging history must be running from an older copy. Its peers all reject it, so it cannot
// vote or acknowledge entries.
//
// Restarting a copy many times does not defeat the check, because each side asks for the IDs of the
// incarnations that it knows about, however old they are. A directory only discards IDs once all
// members have accepted a later incarnation.
//
// Two cases go undetected: a copy that was made while the node was running and restored before its
// next startup, and a copy that starts while every member that knows of a later incarnation is
// down.
//
// A member that has just joined or has been down will have missed some incarnations. If it saw an
// older copy first, it would accept the copy and later reject the up-to-date directory. To prevent
// this, every handshake reply relays the incarnations known to the acceptor. Information only flows
// to the caller, since it chose the member and reached it at its address. A joining node also
// receives hints along with the cluster key. A member that was down can still be misled if it hears
// from the copy before any better-informed node, in which case the operator has to empty the
// directory.

// IncarnationsFile is the file in the data directory where incarnations are stored.
const IncarnationsFile = "starts.json"

// ErrOlderCopy indicates that a data directory is a stale copy: the node has been restarted since
// the copy was made.
var ErrOlderCopy = errors.New("the data directory is an older copy")

// errHistoryChanged aborts a handshake if, partway through, we learn of an incarnation that we did
// not ask about. The next handshake will ask about it.
var errHistoryChanged = errors.New("this node learned of another start of the member during the handshake")

// recentIncarnations is the number of incarnations that a node reports without being asked.
const recentIncarnations = 16

// An incarnation is a single run of a node from its data directory.
type incarnation struct {
	Number uint64 `json:"number"`         // starts at 1 for each directory
	ID     string `json:"run"`            // randomly generated
	Name   string `json:"name,omitempty"` // the member's name
}

// incarnationHistory is a node's report of its own incarnations.
type incarnationHistory struct {
	Number uint64   `json:"incarnation_number,omitempty"`  // current incarnation number; zero if not reported
	IDs    []string `json:"incarnation_history,omitempty"` // recent incarnation IDs, ending with the current one
	// Requested maps the incarnation numbers that the peer asked about to their IDs. An ID is empty
	// if it has been discarded.
	Requested map[uint64]string `json:"incarnations_requested,omitempty"`
}

// storedHistory is the on-disk form of incarnationHistory, which uses different JSON keys.
type storedHistory struct {
	Number uint64   `json:"start,omitempty"`
	IDs    []string `json:"runs,omitempty"`
}

// current returns the latest incarnation in h, or the zero value if h is empty.
func (h incarnationHistory) current() incarnation {
	if len(h.IDs) == 0 {
		return incarnation{}
	}
	return incarnation{Number: h.Number, ID: h.IDs[len(h.IDs)-1]}
}

// lookup returns the ID of the incarnation with the given number. ok is false if h does not mention
// it.
func (h incarnationHistory) lookup(number uint64) (id string, ok bool) {
	count := uint64(len(h.IDs))
	if age := h.Number - number; number <= h.Number && age < count {
		return h.IDs[count-1-age], true
	}
	id, ok = h.Requested[number]
	return id, ok
}

// contradicts reports whether h proves that inc was never an incarnation of the same directory. It
// returns false if inc is the zero value.
func (h incarnationHistory) contradicts(inc incarnation) bool {
	id, _ := h.lookup(inc.Number)
	return inc.Number > h.Number || (id != "" && id != inc.ID)
}

// omits reports whether inc is non-zero and is not mentioned in h.
func (h incarnationHistory) omits(inc incarnation) bool {
	_, ok := h.lookup(inc.Number)
	return inc.Number > 0 && !ok
}

// Incarnations tracks and persists this node's own incarnations and the latest known incarnation of
// each member.
type Incarnations struct {
	path string

	writeMu syncs.Mutex // serialises writes to the file

	mu               sync.Mutex
	changes, written uint64            // number of changes made to Stored, and number saved to disk
	lastChange       map[string]uint64 // value of changes when each member was last updated
	Stored           struct {
		Own     uint64                 `json:"own"`
		IDs     []string               `json:"runs"`
		Members map[string]incarnation `json:"members"` // latest incarnation, by member ID
		// Histories holds the history leading up to each incarnation in Members.
		Histories map[string]storedHistory `json:"histories,omitempty"`
		// Unlinked holds a member's previously known incarnation if it was replaced by a relayed
		// history that does not go back that far. The member's directory is later checked against
		// both.
		Unlinked map[string]incarnation `json:"unlinked,omitempty"`
		Hints    map[string]incarnation `json:"hints,omitempty"` // see recordHints
	}
}

// OpenIncarnations loads or creates the file at path and records a new incarnation with the given
// ID.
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

// history returns this node's recent incarnations, plus the IDs for any incarnation numbers that
// the peer requested.
func (s *Incarnations) history(requested ...uint64) incarnationHistory {
	s.mu.Lock()
	defer s.mu.Unlock()

	all := incarnationHistory{Number: s.Stored.Own, IDs: s.Stored.IDs}
	reported := incarnationHistory{Number: all.Number, IDs: recentIDs(all.IDs), Requested: map[uint64]string{}}
	for _, number := range requested {
		reported.Requested[number], _ = all.lookup(number)
	}
	return reported
}

// Includes reports whether id is one of this node's recorded incarnations.
func (s *Incarnations) Includes(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.Stored.IDs, id)
}

// recentIDs returns the suffix of ids that a node reports without being asked.
func recentIDs(ids []string) []string { return ids[max(0, len(ids)-recentIncarnations):] }

// numbersToRequest returns the incarnation numbers to ask member about during a handshake.
func (s *Incarnations) numbersToRequest(member string) (numbers []uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, known := range []incarnation{s.Stored.Members[member], s.Stored.Unlinked[member], s.Stored.Hints[member]} {
		if known.Number > 0 {
			numbers = append(numbers, known.Number)
		}
	}
	return numbers
}

// prune discards this node's old incarnation IDs. It must only be called once all members have
// accepted the current incarnation. A few extra IDs are harmless, so most calls skip the write.
func (s *Incarnations) prune() error {
	s.mu.Lock()
	if len(s.Stored.IDs) > 2*recentIncarnations {
		s.Stored.IDs = recentIDs(s.Stored.IDs)
		s.markDirty(noMember)
	}
	s.mu.Unlock()
	return s.save(noMember)
}

// noMember is a placeholder member ID for changes that no handshake has to wait for.
const noMember = ""

// markDirty ensures that the next save for member writes the file. The caller must hold s.mu.
func (s *Incarnations) markDirty(member string) {
	s.changes++
	s.lastChange[member] = s.changes
}

// knows reports whether we have recorded an incarnation for member.
func (s *Incarnations) knows(member string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Stored.Members[member].Number > 0
}

// KnowsName reports whether this node has recorded an incarnation for a member with the given name.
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

// record checks and stores the incarnation reported by a member. It returns an error wrapping
// ErrOlderCopy if we know of a later incarnation of the same directory.
//
// If verified is false, the peer could be a copy of the member's directory running elsewhere. Its
// incarnation is then checked but not stored, since storing it could make us reject the original.
func (s *Incarnations) record(member, name string, history incarnationHistory, verified bool) error {
	if err := s.update(member, name, history, verified); err != nil {
		return err
	}
	return s.save(member)
}

// recordHints remembers the incarnations that arrived with the cluster key. Call save(noMember) to
// persist them.
//
// A joining node cannot verify the sender yet, so hints are never grounds for rejecting a member.
// They only stop us from storing a conflicting incarnation, which would make us reject the
// up-to-date directory later.
func (s *Incarnations) recordHints(histories map[string]incarnationHistory) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Stored.Hints = make(map[string]incarnation, len(histories))
	for member, history := range histories {
		s.Stored.Hints[member] = history.current()
	}
	s.markDirty(noMember)
}

// update is like record but does not write to disk.
func (s *Incarnations) update(member, name string, history incarnationHistory, verified bool) error {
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
	case !verified, history.contradicts(s.Stored.Hints[member]):
		return nil
	}

	if hasUnlinked {
		delete(s.Stored.Unlinked, member)
		s.markDirty(member)
	}
	delete(s.Stored.Hints, member)
	s.setLatest(member, name, history)
	return nil
}

// recordRelayed records a member's history as relayed by another member, provided that it is newer
// than, and consistent with, what we know. Call save to persist it.
func (s *Incarnations) recordRelayed(member, name string, history incarnationHistory) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isNewerLocked(member, history) {
		return
	}

	known := s.Stored.Members[member]
	if _, hasUnlinked := s.Stored.Unlinked[member]; !hasUnlinked && history.omits(known) {
		s.Stored.Unlinked[member] = known
	}
	s.setLatest(member, name, history)
}

// setLatest records history as the latest for member. The caller must hold s.mu.
func (s *Incarnations) setLatest(member, name string, history incarnationHistory) {
	known := s.Stored.Members[member]
	latest := history.current()
	// name is empty if the member was removed during the handshake. Keep the old name, since that
	// is when KnowsName needs it most.
	latest.Name = cmp.Or(name, known.Name)
	if latest == known {
		return
	}

	s.Stored.Members[member] = latest
	s.Stored.Histories[member] = storedHistory{history.Number, history.IDs}
	s.markDirty(member)
}

// save blocks until the latest incarnations of the given members are on disk. Concurrent callers
// share a single write, since each write can take seconds. It does not wait for changes to other
// members, so that a full or hung disk cannot cut us off from members that we already know.
func (s *Incarnations) save(members ...string) error {
	s.mu.Lock()
	var needed uint64
	for _, member := range members {
		needed = max(needed, s.lastChange[member])
	}
	saved := s.written >= needed
	s.mu.Unlock()
	if saved {
		return nil
	}

	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	s.mu.Lock()
	saved = s.written >= needed
	changes := s.changes
	stored := s.Stored
	stored.Members = maps.Clone(stored.Members)
	stored.Histories = maps.Clone(stored.Histories)
	stored.Unlinked = maps.Clone(stored.Unlinked)
	stored.Hints = maps.Clone(stored.Hints)
	s.mu.Unlock()
	if saved {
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

// histories returns the latest known history of each member, keyed by member ID.
func (s *Incarnations) histories() map[string]incarnationHistory {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make(map[string]incarnationHistory, len(s.Stored.Histories))
	for member, history := range s.Stored.Histories {
		out[member] = incarnationHistory{Number: history.Number, IDs: history.IDs}
	}
	return out
}

// incarnationsFor returns the other members' histories, for relaying to member.
func (p *Port) incarnationsFor(member string) map[string]incarnationHistory {
	others := p.Incarnations.histories()
	maps.DeleteFunc(others, func(id string, _ incarnationHistory) bool { return id == member || p.Node.NameOf(id) == "" })
	return others
}

// isNewer reports whether history is more recent than, and consistent with, what we know about
// member.
func (s *Incarnations) isNewer(member string, history incarnationHistory) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.isNewerLocked(member, history)
}

// isNewerLocked is like isNewer but requires the caller to hold s.mu.
func (s *Incarnations) isNewerLocked(member string, history incarnationHistory) bool {
	known := s.Stored.Members[member]
	recorded := []incarnation{known, s.Stored.Unlinked[member], s.Stored.Hints[member]}
	contradicted := slices.ContainsFunc(recorded, history.contradicts)
	return history.current().Number > known.Number && !contradicted
}

// learnIncarnations stores any histories relayed by sender that extend the ones we know. It runs in
// the background, because it first has to ask the other nodes whether sender is still a member.
func (p *Port) learnIncarnations(sender string, histories map[string]incarnationHistory) {
	isStale := func(member string, history incarnationHistory) bool {
		return member == p.self.Member || !p.Incarnations.isNewer(member, history)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.remoteFor(sender)
	maps.DeleteFunc(histories, isStale)
	if len(histories) == 0 || r.learning || p.ctx.Err() != nil {
		return
	}

	r.learning = true
	p.wg.Go(func() {
		// Wait a little. Most updates soon arrive first-hand, for example after a full cluster
		// restart, which saves asking the other nodes.
		clock.Sleep(p.ctx, refillInterval)
		maps.DeleteFunc(histories, isStale)
		if len(histories) > 0 && !p.Node.WasRemoved(sender) && p.ctx.Err() == nil {
			for member, history := range histories {
				p.Incarnations.recordRelayed(member, p.Node.NameOf(member), history)
			}
			p.logSaveError(p.Incarnations.save(slices.Collect(maps.Keys(histories))...))
		}

		p.mu.Lock()
		defer p.mu.Unlock()
		r.learning = false
	})
}

// logSaveError logs err, if any, from a save that no handshake depends on.
func (p *Port) logSaveError(err error) {
	if err != nil {
		p.Log.Warn("failed to store member incarnations", zap.Error(err))
	}
}
