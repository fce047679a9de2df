package raftlog

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// An epoch is a random number that is stored in raft-boltdb and in each of the journal's records.
// Only records with the stored epoch count, so replacing it empties the journal.
type epoch [epochBytes]byte

const epochBytes = 16

// noEpoch means that none of the journal's records count.
var noEpoch epoch

// keyEpoch is the epoch's key in raft-boltdb's key-value bucket.
const keyEpoch = "JournalEpoch"

func newEpoch() (e epoch) {
	rand.Read(e[:]) // cannot fail as of Go 1.24
	return e
}

// encode returns e followed by its checksum.
func (e epoch) encode() []byte {
	return binary.LittleEndian.AppendUint32(e[:], crc32.Checksum(e[:], castagnoli))
}

// loadEpoch reads the epoch from raft-boltdb. It is stored before the directory first has the journal's
// format, and is never deleted.
func (l *Log) loadEpoch() error {
	identity := l.dir.Identity()
	return l.catchDamage(func() error {
		b, err := l.bolt.Get([]byte(keyEpoch))
		if errors.Is(err, raftboltdb.ErrKeyNotFound) {
			if identity.Journaled() && identity.Joined {
				return datadir.Damaged(l.dir.Path, l.Path, errors.New("the journal's epoch is missing"))
			}
			return nil
		}
		if err != nil {
			return err
		}

		copy(l.epoch[:], b)
		if !bytes.Equal(b, l.epoch.encode()) {
			return datadir.Damaged(l.dir.Path, l.Path, fmt.Errorf("the journal's epoch: %w", errChecksum))
		}
		l.hasRecords = l.epoch != noEpoch
		return nil
	})
}

// setEpoch replaces the epoch with e, which discards the journal's entries. The caller must hold
// appendMu and boltMu.
func (l *Log) setEpoch(e epoch) error {
	if err := l.update(func() error { return l.bolt.Set([]byte(keyEpoch), e.encode()) }); err != nil {
		return err
	}

	l.epoch, l.hasRecords = e, false
	logs, end := l.tail.peek()
	l.tail.drop(len(logs), end)
	return l.closeSegment()
}

// endEpoch discards the journal's entries, and makes the next record start a new epoch. The caller
// must hold appendMu.
//
// No epoch may span a truncation. Its earlier records would bring the deleted entries back, and its
// later ones would continue an older copy of raft-boltdb that still has them. An epoch without
// records, as after a start, can stay on disk until the next one replaces it.
func (l *Log) endEpoch() error {
	if !l.hasRecords {
		l.epoch = noEpoch
		return nil
	}
	return l.transact(opEpoch, func() error { return l.setEpoch(noEpoch) })
}

// StartJournal makes later appends use the journal. If there is none yet, and creating it would leave
// less than reserve bytes free, the error is ENOSPC and the log works without it. Call it once, after
// the log has been verified.
func (l *Log) StartJournal(reserve uint64) error {
	l.appendMu.Lock()
	defer l.appendMu.Unlock()
	l.boltMu.Lock()
	defer l.boltMu.Unlock()

	f, err := openJournal(l.dir.File(journalFileName), reserve)
	if err != nil {
		return err
	}
	if err := l.segments.makeDir(); err != nil {
		return errors.Join(err, f.Close())
	}
	if err := l.checkpoint(); err != nil {
		return errors.Join(err, f.Close())
	}
	if err := l.setEpoch(newEpoch()); err != nil {
		return errors.Join(err, f.Close())
	}
	if err := l.dir.MarkJournaled(); err != nil {
		return errors.Join(err, f.Close())
	}

	l.journal = f
	l.tail.open.Store(true)
	l.startBackgroundWrites()
	notify(l.removalDue)
	return nil
}

// closeJournal makes later appends bypass the journal. The caller must hold appendMu.
func (l *Log) closeJournal() error {
	f := l.journal
	if f == nil {
		return nil
	}
	l.journal = nil
	l.tail.open.Store(false)
	return errors.Join(f.Close(), l.closeSegment())
}
