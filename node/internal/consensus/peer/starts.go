package peer

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync"

	"github.com/dengine/dengine/node/internal/disk/datadir"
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
// A member that has just joined may meet the older copy first, and store its start. The other
// members refuse the copy, but this member then refuses the newest directory too. The operator must
// empty the directory in that case.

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

	mu     sync.Mutex
	Stored struct {
		Own     uint64           `json:"own"`
		Runs    []string         `json:"runs"`
		Members map[string]start `json:"members"` // by member id
	}
}

// OpenStarts reads the file at path, or creates it, and adds this start of the directory with the
// name run.
func OpenStarts(path, run string) (*Starts, error) {
	s := &Starts{path: path}
	if err := datadir.ReadJSON(filepath.Dir(path), path, &s.Stored); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if s.Stored.Members == nil {
		s.Stored.Members = map[string]start{}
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
		return fmt.Errorf("%w: member %s was started again after the copy was made, and this is start %d. The copy lacks acknowledged writes and votes: "+
			"restore the newest copy, or empty the directory, and the other members send it the data", ErrOlderCopy, member, history.Start)
	case !isProven:
		return nil
	}
	s.Stored.Members[member] = stated
	err := datadir.WriteJSON(s.path, s.Stored)
	if err != nil {
		s.Stored.Members[member] = known
	}
	return err
}
