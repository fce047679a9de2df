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
	"github.com/hashicorp/raft"
)

// votesFile is the name of the voteFile in the data directory.
const votesFile = "votes"

// votesBytes is the length of a voteFile: one sector, which disks write atomically. A checksum mismatch
// is therefore damage, and not the trace of a write that a power failure interrupted.
const votesBytes = 512

// The keys that raft uses in its stable store.
const (
	keyTerm          = "CurrentTerm"
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
)

// voteFile is raft's stable store. It holds the current term, the last vote, and the term of that vote.
//
// The file is overwritten in place, which takes one write and one fdatasync. The stable store of bbolt
// takes two fdatasyncs, and that of raft-wal replaces a file. An election makes four such writes in a
// row, and clients wait for it.
//
// raft writes a vote in two steps: first the term of the vote, then the candidate. After a crash between
// them, the node would believe that it voted for its earlier candidate in the new term, and would repeat
// that vote without comparing the logs. voteFile therefore writes the term and the candidate together.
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

var _ raft.StableStore = (*voteFile)(nil)

// encode returns the bytes of the file: a checksum, the JSON of v, and spaces up to votesBytes.
func (v votes) encode() ([]byte, error) {
	data, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	b := fmt.Appendf(make([]byte, 0, votesBytes), "%08x %s", crc32.Checksum(data, castagnoli), data)
	if len(b) >= votesBytes {
		return nil, fmt.Errorf("the term and the vote take %d bytes, limit is %d", len(b), votesBytes-1)
	}
	return append(append(b, bytes.Repeat([]byte{' '}, votesBytes-1-len(b))...), '\n'), nil
}

func parseVotes(b []byte) (v votes, err error) {
	sum, data, _ := bytes.Cut(bytes.TrimRight(b, " \n"), []byte{' '})
	if len(b) != votesBytes || string(sum) != fmt.Sprintf("%08x", crc32.Checksum(data, castagnoli)) {
		return v, errChecksum
	}
	err = json.Unmarshal(data, &v)
	if err == nil && (len(v.Term) != 8 || len(v.Vote) < 8) {
		err = errors.New("the term or the vote is too short")
	}
	return v, err
}

// openVotes opens the file at path; see openInPlace. A new file has term 0 and no vote.
func openVotes(path string, joined bool) (*voteFile, error) {
	first, err := votes{make([]byte, 8), make([]byte, 8)}.encode()
	if err != nil {
		return nil, err
	}
	f := new(voteFile)
	f.file, err = openInPlace(path, joined, first, func(b []byte) (err error) {
		f.saved, err = parseVotes(b)
		return err
	})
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
		f.voteTerm = value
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
	return f.write(votes{f.saved.Term, append(binary.BigEndian.AppendUint64(nil, f.voteTerm), candidate...)})
}

// write replaces the contents of the file, and syncs it.
func (f *voteFile) write(next votes) error {
	b, err := next.encode()
	if err == nil {
		_, err = f.file.WriteAt(b, 0)
	}
	if err == nil {
		err = disk.SyncData(f.file)
	}
	if err == nil {
		f.saved = next
	}
	return err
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
