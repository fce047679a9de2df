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
// Therefore, each directory counts its starts, and has the names of the last ones. On each
// connection, both sides state their starts, and each node stores the latest start of every member.
// If a member then comes with an earlier start, or with a different history, its directory is an
// older copy. All peers refuse that process, so it cannot vote or acknowledge.
//
// Two cases are not detected. A copy may have been made while the node ran, and restored before the
// next start. Or all members that know of a later start may be down.
//
// A member that has just joined, or was down, has missed starts. If it met an older copy first, it
// would accept the copy, and then refuse the newest directory. So the response to each handshake
// passes on the starts that the acceptor knows. Only the caller learns from it, because it has chosen
// a member, and reached it at its address. A member that meets the copy before any node that knows
// better is still misled, and the operator must then empty the directory.

// StartsFile is the name of the file with the starts in a data directory.
const StartsFile = "starts.json"

// ErrOlderCopy means that a data directory was started again after this copy of it was made.
var ErrOlderCopy = errors.New("the data directory is an older copy")

// keptRuns is how many of its last starts a directory has by name. A peer that missed more of them
// accepts any history.
const keptRuns = 16

// start is one start of a data directory.
type start struct {
	Number uint64 `json:"number"`         // counts the directory's starts from 1
	Run    string `json:"run"`            // random name of the start
	Name   string `json:"name,omitempty"` // of the member
}

// startHistory is what a node states about the starts of its directory.
type startHistory struct {
	Start uint64   `json:"start,omitempty"` // number of the current start; 0 if the peer does not state it
	Runs  []string `json:"runs,omitempty"`  // names of the last starts, the current one at the end
}

// follows reports whether the history continues after s. It assumes so if s is older than the names
// in the history.
func (h startHistory) follows(s start) bool {
	if s.Number > h.Start {
		return false
	}
	age := h.Start - s.Number
	kept := uint64(len(h.Runs))
	return age >= kept || h.Runs[kept-1-age] == s.Run
}

// Starts has the starts of this node's directory and the latest known start of each member, and
// stores them in a file.
type Starts struct {
	path string

	writing clock.Mutex // held while the file is written

	mu               sync.Mutex
	changes, written uint64            // how many changes Stored has had, and how many of them the file has
	lastChange       map[string]uint64 // the number of the last change of each member's start
	Stored           struct {
		Own     uint64           `json:"own"`
		Runs    []string         `json:"runs"`
		Members map[string]start `json:"members"` // by member id
		// Histories has the history that ends with each start in Members.
		Histories map[string]startHistory `json:"histories,omitempty"`
	}
}

// OpenStarts reads the file at path, or creates it, and adds this start of the directory with the
// name run.
func OpenStarts(path, run string) (*Starts, error) {
	s := &Starts{path: path, lastChange: make(map[string]uint64)}
	if err := datadir.ReadJSON(filepath.Dir(path), path, &s.Stored); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if s.Stored.Members == nil {
		s.Stored.Members = map[string]start{}
	}
	if s.Stored.Histories == nil {
		s.Stored.Histories = map[string]startHistory{}
	}
	s.Stored.Own++
	s.Stored.Runs = append(s.Stored.Runs, run)
	s.Stored.Runs = s.Stored.Runs[max(0, len(s.Stored.Runs)-keptRuns):]
	return s, datadir.WriteJSON(path, s.Stored)
}

// history returns what this node states about its own starts.
func (s *Starts) history() startHistory { return startHistory{s.Stored.Own, s.Stored.Runs} }

// knows reports whether a member has stated a start to this node before.
func (s *Starts) knows(member string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Stored.Members[member].Number > 0
}

// KnowsName reports whether a member with this name has stated a start to this node before.
func (s *Starts) KnowsName(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, known := range s.Stored.Members {
		if known.Name == name {
			return true
		}
	}
	return false
}

// noteStart stores the start that a member states. It returns an error that wraps ErrOlderCopy if
// this node knows of a later start of the same directory.
//
// If isProven is false, the caller may be a copy of the member's directory elsewhere. The start is
// then checked but not stored, because otherwise the copy could discredit the original.
func (s *Starts) noteStart(member, name string, history startHistory, isProven bool) error {
	if err := s.update(member, name, history, isProven); err != nil {
		return err
	}
	return s.save(member)
}

// update is noteStart without the write to the disk.
func (s *Starts) update(member, name string, history startHistory, isProven bool) error {
	if history.Start == 0 || len(history.Runs) == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.Stored.Members[member]
	// name is empty if the member was removed during the handshake. KnowsName needs it most then.
	stated := start{history.Start, history.Runs[len(history.Runs)-1], cmp.Or(name, known.Name)}
	switch {
	case stated == known:
		return nil
	case known.Number > 0 && !history.follows(known):
		return fmt.Errorf("%w: member %s was started again after the copy was made, and this is start %d. The copy lacks acknowledged writes and votes. "+
			"Start the node with the newest copy. If there is none, or it is refused too, empty the directory: the other members send it the data",
			ErrOlderCopy, member, history.Start)
	case !isProven:
		return nil
	}
	s.Stored.Members[member] = stated
	s.Stored.Histories[member] = history
	s.changes++
	s.lastChange[member] = s.changes
	return nil
}

// save returns when the file has the latest known starts of some members. Callers that wait at the
// same time share one write, because a disk may take seconds for each. The starts of other members do
// not count: a disk that is full or hangs must not keep this node from the members that it knows.
func (s *Starts) save(members ...string) error {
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

// histories returns the latest known starts of some members, by member id.
func (s *Starts) histories(isWanted func(member string) bool) map[string]startHistory {
	s.mu.Lock()
	out := maps.Clone(s.Stored.Histories)
	s.mu.Unlock()
	maps.DeleteFunc(out, func(member string, _ startHistory) bool { return !isWanted(member) })
	return out
}

// isNews reports whether a history continues the one that this node knows of a member.
func (s *Starts) isNews(member string, history startHistory) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.Stored.Members[member]
	return history.Start > known.Number && (known.Number == 0 || history.follows(known))
}

// learnStarts stores the starts that a member has passed on, if they continue those that this node
// knows. It works in the background, because it first asks whether the sender is still a member.
func (p *Port) learnStarts(sender string, histories map[string]startHistory) {
	isOld := func(member string, history startHistory) bool {
		return member == p.self.Member || !p.Starts.isNews(member, history)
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
				_ = p.Starts.update(member, p.Node.NameOf(member), history, true) // fails if this node knows better by now
			}
			if err := p.Starts.save(slices.Collect(maps.Keys(histories))...); err != nil {
				p.Log.Warn("the starts of other members cannot be stored", zap.Error(err))
			}
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		r.isLearning = false
	})
}
