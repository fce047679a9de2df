package raftlog

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"sync"

	"github.com/dengine/dengine/node/internal/disk"
)

// votesFile is the name of the voteFile in the data directory.
const votesFile = "votes"

// votesBytes is the length of a voteFile: one sector, which disks write atomically. A checksum
// mismatch is therefore damage, and not the trace of a write that a power failure interrupted.
const votesBytes = 512

// The keys that raft uses in its stable store.
const (
	keyTerm          = "CurrentTerm"
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
)

// voteFile is raft's stable store. It holds the current term, the last vote, and the term of that
// vote.
//
// The file is overwritten in place, which takes one write and one fdatasync. The stable store of
// bbolt takes two fdatasyncs, and that of raft-wal replaces a file. An election makes four such
// writes in a row, and clients wait for it.
//
// raft writes a vote in two steps: first the term of the vote, then the candidate. After a crash
// between them, the node would believe that it voted for its earlier candidate in the new term, and
// would repeat that vote without comparing the logs. voteFile therefore writes the term and the
// candidate together.
type voteFile struct {
	file     *os.File
	mu       sync.Mutex
	saved    votes
	voteTerm uint64 // term of the vote whose candidate raft is about to write
}

// votes is the contents of a voteFile. Terms are 8 bytes, big-endian.
type votes struct {
	Term []byte `json:"term"`
	Vote []byte `json:"vote"` // the term of the last vote, then the candidate
}

// encode returns the bytes of the file: a checksum, the JSON of v, and spaces up to votesBytes.
func (v votes) encode() []byte {
	data, _ := json.Marshal(v) // byte slices can always be encoded
	line := fmt.Sprintf("%08x %s", crc32.Checksum(data, castagnoli), data)
	return fmt.Appendf(nil, "%-*s\n", votesBytes-1, line)
}

// decode sets v from the bytes of the file.
func (v *votes) decode(b []byte) error {
	line := bytes.TrimRight(b, " \n")
	sum, data, _ := bytes.Cut(line, []byte{' '})
	if len(b) != votesBytes || string(sum) != fmt.Sprintf("%08x", crc32.Checksum(data, castagnoli)) {
		return errChecksum
	}
	if err := json.Unmarshal(data, v); err != nil {
		return err
	}
	if len(v.Term) != 8 || len(v.Vote) < 8 {
		return errors.New("the term or the vote is too short")
	}
	return nil
}

// openVotes opens the file at path; see openInPlace. A new file has term 0 and no vote.
func openVotes(path string, joined bool) (f *voteFile, err error) {
	initial := votes{Term: make([]byte, 8), Vote: make([]byte, 8)}
	f = new(voteFile)
	f.file, err = openInPlace(path, joined, initial.encode(), f.saved.decode)
	return f, err
}

// SetUint64 implements raft.StableStore.
func (f *voteFile) SetUint64(key []byte, value uint64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch string(key) {
	case keyTerm:
		return f.write(votes{binary.BigEndian.AppendUint64(nil, value), f.saved.Vote})
	case keyVoteTerm:
		f.voteTerm = value // Set writes it, together with the candidate
		return nil
	}
	return errKey(key)
}

// Set implements raft.StableStore.
func (f *voteFile) Set(key, candidate []byte) error {
	if string(key) != keyVoteCandidate {
		return errKey(key)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	vote := binary.BigEndian.AppendUint64(nil, f.voteTerm)
	vote = append(vote, candidate...)
	return f.write(votes{f.saved.Term, vote})
}

// write replaces the contents of the file, and syncs it.
func (f *voteFile) write(next votes) error {
	b := next.encode()
	if len(b) > votesBytes {
		return fmt.Errorf("the term and vote take %d bytes but the limit is %d", len(b), votesBytes)
	}
	if _, err := f.file.WriteAt(b, 0); err != nil {
		return err
	}
	if err := disk.SyncData(f.file); err != nil {
		return err
	}
	f.saved = next
	return nil
}

// GetUint64 implements raft.StableStore.
func (f *voteFile) GetUint64(key []byte) (uint64, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch string(key) {
	case keyTerm:
		return binary.BigEndian.Uint64(f.saved.Term), nil
	case keyVoteTerm:
		return binary.BigEndian.Uint64(f.saved.Vote), nil
	}
	return 0, errKey(key)
}

// Get implements raft.StableStore.
func (f *voteFile) Get(key []byte) ([]byte, error) {
	if string(key) != keyVoteCandidate {
		return nil, errKey(key)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return bytes.Clone(f.saved.Vote[8:]), nil
}

func errKey(key []byte) error { return fmt.Errorf("key %q is neither the term nor the vote", key) }

func (f *voteFile) close() error { return f.file.Close() }
