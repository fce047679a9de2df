package raftlog

import (
	"bytes"
	"errors"
	"os"
	"syscall"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/hashicorp/raft"
)

// ErrClosed is returned by a read that was still waiting for a descriptor when the log was closed, and
// by a write that has stopped waiting for space.
var ErrClosed = errors.New("the log is closed")

// GetLog implements raft.LogStore. It returns an error if the entry is damaged. If the process is out of
// descriptors, it waits, because raft cannot do without an entry that it has to apply.
func (l *Log) GetLog(index uint64, entry *raft.Log) error {
	for {
		if err := l.getRow(index, entry); err != nil {
			return err
		}
		ref := entry.Data

		err := l.resolve(index, entry)
		_, segmentFailed := errors.AsType[*os.PathError](err)
		switch {
		case !segmentFailed:
			return err
		case isAnyOf(err, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM):
			if !clock.Sleep(l.ctx, retryDelay) {
				return ErrClosed
			}
		case l.isStillReferenced(index, ref): // data is only freed after its row is deleted
			return err
		}
	}
}

// isStillReferenced reports whether the row at index holds the encoded reference ref.
func (l *Log) isStillReferenced(index uint64, ref []byte) bool {
	var row raft.Log
	return l.getRow(index, &row) == nil && bytes.Equal(row.Data, ref)
}

// Term returns the term of the entry at index without reading a segment. ok is false if the log has no
// such entry, or its row is damaged.
func (l *Log) Term(index uint64) (term uint64, ok bool) {
	var row raft.Log
	if l.getRow(index, &row) != nil {
		return 0, false
	}
	if _, ok := referenceIn(&row); !ok && verifyChecksum(index, &row, checksumTag) != nil {
		return 0, false
	}
	return row.Term, true
}

// getRow reads an entry as it is stored, without verifying it.
func (l *Log) getRow(index uint64, row *raft.Log) error {
	// Check the tail first, since a checkpoint can move its entries at any time.
	if hit := l.tail.get(index); hit != nil {
		*row = *hit
		return nil
	}

	l.readMu.RLock()
	defer l.readMu.RUnlock()

	*row = raft.Log{}
	// A damaged entry can make the decoder panic.
	return datadir.RecoverPanic(func() error { return l.bolt.GetLog(index, row) })
}

// Scan reads the whole log in order, and passes each entry or its damage to visit. It stops if visit
// returns an error, or if a segment cannot be read for another reason than damage.
//
// Call it before any write. No segment is ever removed unless Scan has found out which ones are needed.
func (l *Log) Scan(visit func(index uint64, entry *raft.Log, damage error) error) error {
	first, err1 := l.FirstIndex()
	last, err2 := l.LastIndex()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}

	for index := first; index <= last && last > 0; index++ {
		entry := new(raft.Log)
		damage := l.getRow(index, entry)
		if ref, ok := referenceIn(entry); ok {
			l.segments.add(ref.segment, extent{index, ref.offset, ref.offset + ref.length})
		}
		if damage == nil {
			damage = l.resolve(index, entry)
		}

		if datadir.IsDenied(damage) {
			return damage
		}
		if err := visit(index, entry, damage); err != nil {
			return err
		}
	}

	l.segments.markComplete()
	return nil
}
