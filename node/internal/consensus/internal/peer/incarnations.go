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
	"go.uber.org/zap"
)

// A node that starts from an older copy of its data directory lacks the entries and votes that it
// has acknowledged since then. Raft cannot cope with that: if another node is down, acknowledged
// writes may be lost, or one term may get two leaders.
//
// Therefore, each start of a node from a directory is an incarnation. The directory counts them, and
// has the ids of the last ones. On each connection, both sides state their incarnation history, and
// each node stores the latest incarnation of every member. If a member then comes with an earlier
// incarnation, or with a different history, its directory is an older copy. All peers refuse that
// process, so it cannot vote or acknowledge.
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

// keptIncarnations is how many of its last incarnations a directory has by id. A peer that missed
// more of them accepts any history.
const keptIncarnations = 16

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
}

// storedHistory is an incarnationHistory with the JSON keys of IncarnationsFile.
type storedHistory struct {
	Number uint64   `json:"start,omitempty"`
	IDs    []string `json:"runs,omitempty"`
}

// follows reports whether the history continues after s. It assumes so if s is older than the ids
// in the history.
func (h incarnationHistory) follows(s incarnation) bool {
	if s.Number > h.Number {
		return false
	}
	age := h.Number - s.Number
	kept := uint64(len(h.IDs))
	return age >= kept || h.IDs[kept-1-age] == s.ID
}

// Incarnations has the incarnations of this node's directory and the latest known incarnation of each
// member, and stores them in a file.
type Incarnations struct {
	path string

	writing clock.Mutex // held while the file is written

	mu               sync.Mutex
	changes, written uint64                        // how many changes Stored has had, and how many of them the file has
	lastChange       map[string]uint64             // the number of the last change of each member's incarnation
	hints            map[string]incarnationHistory // see noteHints
	Stored           struct {
		Own     uint64                 `json:"own"`
		IDs     []string               `json:"runs"`
		Members map[string]incarnation `json:"members"` // by member id
		// Histories has the history that ends with each incarnation in Members.
		Histories map[string]storedHistory `json:"histories,omitempty"`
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
	s.Stored.Own++
	s.Stored.IDs = append(s.Stored.IDs, id)
	s.Stored.IDs = s.Stored.IDs[max(0, len(s.Stored.IDs)-keptIncarnations):]
	return s, datadir.WriteJSON(path, s.Stored)
}

// history returns what this node states about its own incarnations.
func (s *Incarnations) history() incarnationHistory {
	return incarnationHistory{s.Stored.Own, s.Stored.IDs}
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
	mayStore := isProven && s.agreesWithHint(member, history)
	if err := s.update(member, name, history, mayStore); err != nil {
		return err
	}
	return s.save(member)
}

// noteHints keeps the incarnations that came with the cluster's key in memory. A node that joins cannot
// verify their sender yet, so they are no reason to refuse a member. They only keep this node from
// storing an incarnation that contradicts them, for which it would later refuse the newest directory.
func (s *Incarnations) noteHints(histories map[string]incarnationHistory) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hints = histories
}

// agreesWithHint reports whether a history continues the hint about a member, or there is none.
func (s *Incarnations) agreesWithHint(member string, history incarnationHistory) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	hint := s.hints[member]
	return len(hint.IDs) == 0 || history.follows(incarnation{Number: hint.Number, ID: hint.IDs[len(hint.IDs)-1]})
}

// update is noteIncarnation without the write to the disk.
func (s *Incarnations) update(member, name string, history incarnationHistory, isProven bool) error {
	if history.Number == 0 || len(history.IDs) == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.Stored.Members[member]
	// name is empty if the member was removed during the handshake. KnowsName needs it most then.
	stated := incarnation{history.Number, history.IDs[len(history.IDs)-1], cmp.Or(name, known.Name)}
	switch {
	case stated == known:
		return nil
	case known.Number > 0 && !history.follows(known):
		return fmt.Errorf("%w: member %s was started again after the copy was made, and this is incarnation %d. The copy lacks acknowledged writes and votes. "+
			"Start the node with the newest copy. If there is none, or it is refused too, empty the directory: the other members send it the data",
			ErrOlderCopy, member, history.Number)
	case !isProven:
		return nil
	}
	s.Stored.Members[member] = stated
	s.Stored.Histories[member] = storedHistory(history)
	s.changes++
	s.lastChange[member] = s.changes
	return nil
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

// histories returns the latest known incarnations of some members, by member id.
func (s *Incarnations) histories(isWanted func(member string) bool) map[string]incarnationHistory {
	s.mu.Lock()
	out := make(map[string]incarnationHistory, len(s.Stored.Histories))
	for member, history := range s.Stored.Histories {
		out[member] = incarnationHistory(history)
	}
	s.mu.Unlock()
	maps.DeleteFunc(out, func(member string, _ incarnationHistory) bool { return !isWanted(member) })
	return out
}

// incarnationsFor returns what this node passes on to a member: the incarnations of the other ones.
func (p *Port) incarnationsFor(member string) map[string]incarnationHistory {
	return p.Incarnations.histories(func(id string) bool { return id != member && p.Node.NameOf(id) != "" })
}

// isNews reports whether a history continues the one that this node knows of a member.
func (s *Incarnations) isNews(member string, history incarnationHistory) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.Stored.Members[member]
	return history.Number > known.Number && (known.Number == 0 || history.follows(known))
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
		// Most news arrives from the members themselves within a moment, for example after all nodes
		// have restarted. It then needs no question to the others.
		clock.Sleep(p.ctx, refillPause)
		maps.DeleteFunc(histories, isOld)
		if len(histories) > 0 && !p.Node.WasRemoved(sender) && p.ctx.Err() == nil {
			for member, history := range histories {
				mayStore := p.Incarnations.agreesWithHint(member, history)
				_ = p.Incarnations.update(member, p.Node.NameOf(member), history, mayStore) // fails if this node knows better by now
			}
			if err := p.Incarnations.save(slices.Collect(maps.Keys(histories))...); err != nil {
				p.Log.Warn("the incarnations of other members cannot be stored", zap.Error(err))
			}
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		r.isLearning = false
	})
}
