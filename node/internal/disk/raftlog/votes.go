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

// voteFileName is the vote file's name within the data directory.
const voteFileName = "votes"

// voteFileBytes is the size of the vote file. It is a single sector, which disks write atomically,
// so a checksum mismatch always means corruption rather than a torn write.
const voteFileBytes = 512

// Keys that raft uses in its stable store.
const (
	keyTerm          = "CurrentTerm"
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
)

// voteFile implements raft.StableStore. It stores the current term, the last vote and the term in
// which that vote was cast.
//
// The file is overwritten in place with one write and one fdatasync, whereas bbolt's stable store
// needs two fdatasyncs. This matters because an election performs four of these writes in sequence
// while clients are waiting.
//
// raft stores a vote in two steps: first the term, then the candidate. A crash in between would
// make it look as if the node had voted for its previous candidate in the new term, and it would
// grant that vote again without comparing logs. To prevent this, voteFile writes both values
// together.
type voteFile struct {
	file     *os.File
	mu       sync.Mutex
	saved    voteState
	voteTerm uint64 // buffered until raft sets the candidate
}

// voteState is the data stored in a voteFile. Terms are encoded as 8-byte big-endian integers.
type voteState struct {
	Term []byte `json:"term"`
	Vote []byte `json:"vote"` // term of the last vote, followed by the candidate
}

// encode returns the file contents for v: a checksum followed by JSON, padded with spaces to
// voteFileBytes.
func (v voteState) encode() []byte {
	data, _ := json.Marshal(v) // marshalling byte slices cannot fail
	line := fmt.Sprintf("%08x %s", crc32.Checksum(data, castagnoli), data)
	return fmt.Appendf(nil, "%-*s\n", voteFileBytes-1, line)
}

// decode parses the file contents into v.
func (v *voteState) decode(b []byte) error {
	line := bytes.TrimRight(b, " \n")
	sum, data, _ := bytes.Cut(line, []byte{' '})
	if len(b) != voteFileBytes || string(sum) != fmt.Sprintf("%08x", crc32.Checksum(data, castagnoli)) {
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

// openVoteFile opens the vote file at path; see openInPlace. A new file starts at term 0 with no
// vote.
func openVoteFile(path string, joined bool) (f *voteFile, err error) {
	initial := voteState{Term: make([]byte, 8), Vote: make([]byte, 8)}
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
		return f.write(voteState{binary.BigEndian.AppendUint64(nil, value), f.saved.Vote})
	case keyVoteTerm:
		f.voteTerm = value // written by Set, along with the candidate
		return nil
	}
	return unknownKeyError(key)
}

// Set implements raft.StableStore.
func (f *voteFile) Set(key, candidate []byte) error {
	if string(key) != keyVoteCandidate {
		return unknownKeyError(key)
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	vote := binary.BigEndian.AppendUint64(nil, f.voteTerm)
	vote = append(vote, candidate...)
	return f.write(voteState{f.saved.Term, vote})
}

// write overwrites the file with next and syncs it.
func (f *voteFile) write(next voteState) error {
	b := next.encode()
	if len(b) > voteFileBytes {
		return fmt.Errorf("the term and vote take %d bytes but the limit is %d", len(b), voteFileBytes)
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
	return 0, unknownKeyError(key)
}

// Get implements raft.StableStore.
func (f *voteFile) Get(key []byte) ([]byte, error) {
	if string(key) != keyVoteCandidate {
		return nil, unknownKeyError(key)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return bytes.Clone(f.saved.Vote[8:]), nil
}

func unknownKeyError(key []byte) error {
	return fmt.Errorf("key %q is neither the term nor the vote", key)
}

func (f *voteFile) close() error { return f.file.Close() }
