package raftlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"
)

func ringRecord(e epoch, logs []*raft.Log) []byte {
	b, _ := encodeRecord(nil, e, logs, inRing)
	return b
}

// replay returns the entries in a ring that continue a log ending at index last.
func replay(ring []byte, e epoch, last uint64) ([]*raft.Log, error) {
	var records [][]*raft.Log
	for _, record := range recordsAfter(last, ring, e, inRing) {
		records = append(records, record)
	}
	logs, err := joinRecords(last, records)
	if err != nil {
		return nil, err
	}
	return logs, nil
}

func TestReplayContinuesLogWithCurrentEpoch(t *testing.T) {
	t.Parallel()
	current := epoch{1}
	record := func(from, to uint64) []byte { return ringRecord(current, entries(from, to)) }
	stale := func(from, to uint64) []byte { return ringRecord(epoch{2}, entries(from, to)) }
	damaged := func(from, to uint64) []byte {
		b := record(from, to)
		b[entriesOffset]++
		return b
	}

	for _, tt := range []struct {
		name    string
		records [][]byte // follow a log that ends at entry 10
		want    []*raft.Log
		wantErr bool
	}{
		{"consecutive", [][]byte{record(11, 12), record(13, 13)}, entries(11, 13), false},
		{"wrapped", [][]byte{record(13, 14), record(3, 10), record(11, 12)}, entries(11, 14), false},
		{"from before a truncation", [][]byte{record(11, 11), stale(12, 13)}, entries(11, 11), false},
		{"torn last record", [][]byte{record(11, 12), damaged(13, 13)}, entries(11, 12), false},
		{"damaged after its checkpoint", [][]byte{damaged(9, 10), record(11, 11)}, entries(11, 11), false},
		{"damaged first record", [][]byte{damaged(11, 12), record(13, 13)}, nil, true},
		{"damaged middle record", [][]byte{record(11, 11), damaged(12, 12), record(13, 13)}, nil, true},
		{"duplicate record", [][]byte{record(11, 11), record(11, 11)}, nil, true},
	} {
		got, err := replay(slices.Concat(tt.records...), current, 10)
		if (err != nil) != tt.wantErr {
			t.Errorf("%s: error = %v, want an error: %v", tt.name, err, tt.wantErr)
		}
		if diff := cmp.Diff(tt.want, got); diff != "" {
			t.Errorf("%s: entries (-want +got):\n%s", tt.name, diff)
		}
	}
}

// Whatever the journal contains, replay must not panic, and must only return entries that are there.
func FuzzReplay(f *testing.F) {
	e := epoch{1}
	f.Add(bytes.TrimRight(ringRecord(e, entries(1, 3)), "\x00"), uint64(0))
	f.Add(slices.Concat(ringRecord(e, entries(7, 7)), ringRecord(e, entries(5, 6))), uint64(4))
	entry := entries(1, 1)
	entry[0].Extensions = withChecksum(entry[0])
	_, pieces := encodeRecord(nil, e, entry, inSegment)
	f.Add(bytes.TrimRight(slices.Concat(pieces...), "\x00"), uint64(0))

	f.Fuzz(func(t *testing.T, input []byte, last uint64) {
		// The fuzzer cannot guess a checksum, so also try its input with a correct one.
		sealed := append(slices.Clone(input), make([]byte, entriesOffset)...)
		if body, _, ok := cutField(sealed[lengthOffset:]); ok {
			sum := crc32.Checksum(sealed[lengthOffset:indexOffset+len(body)], castagnoli)
			binary.LittleEndian.PutUint32(sealed[checksumOffset:], sum)
		}

		for _, journal := range [][]byte{input, sealed} {
			logs, _ := replay(journal, e, last)
			for i, entry := range logs {
				if want := last + 1 + uint64(i); entry.Index != want {
					t.Fatalf("replayed entry %d, want entry %d", entry.Index, want)
				}
			}

			for _, p := range []placement{inRing, inSegment} {
				record := decodeRecord(journal, e, p)
				if record == nil {
					continue
				}
				if _, pieces := encodeRecord(nil, e, record, p); !bytes.HasPrefix(journal, bytes.TrimRight(slices.Concat(pieces...), "\x00")) {
					t.Fatalf("decoded %v, which the record does not contain", record)
				}
			}
		}
	})
}

func TestDamagedEpochIsRefused(t *testing.T) {
	t.Parallel()
	dir := openDir(t)
	log := openLog(t, dir)
	must(t, log.StartJournal(0))

	stored := log.epoch.encode()
	stored[0] ^= 1
	must(t, log.bolt.Set([]byte(keyEpoch), stored))
	must(t, log.Close())

	if _, err := Open(dir, Options{}); !errors.Is(err, datadir.ErrDamaged) {
		t.Errorf("Open returned %v, want ErrDamaged", err)
	}
}

// Entries move from the journal to raft-boltdb while they are being read and more are being appended.
func TestEntriesStayReadableDuringCheckpoints(t *testing.T) {
	t.Parallel()
	const count = 2 * journalBytes / blockBytes
	log := openTestLog(t)
	must(t, log.StartJournal(0))
	must(t, log.StoreLogs(entries(1, 1)))

	appended := make(chan error, 1)
	repeat := func(f func() error) <-chan error {
		result := make(chan error, 1)
		go func() {
			var err error
			for err == nil && len(appended) == 0 {
				err = f()
			}
			result <- err
		}()
		return result
	}
	checkpointed := repeat(func() error { return log.transactInBackground(opCheckpoint, log.checkpoint) })
	var seen uint64
	read := repeat(func() error {
		last, err := log.LastIndex()
		if last < seen {
			return errors.Join(err, errors.New("the last index went backwards"))
		}
		seen = last
		return log.GetLog(last, new(raft.Log))
	})

	var err error
	for index := uint64(2); index <= count && err == nil; index++ {
		err = log.StoreLogs(entries(index, index))
	}
	appended <- err
	must(t, errors.Join(err, <-checkpointed, <-read))

	if diff := cmp.Diff(entries(1, count), readAll(t, log)); diff != "" {
		t.Errorf("log (-want +got):\n%s", diff)
	}
}

// readAll returns all of the log's entries.
func readAll(t *testing.T, log *Log) (logs []*raft.Log) {
	t.Helper()
	first, err := log.FirstIndex()
	must(t, err)
	last, err := log.LastIndex()
	must(t, err)

	for index := max(first, 1); index <= last; index++ {
		entry := new(raft.Log)
		must(t, log.GetLog(index, entry))
		logs = append(logs, entry)
	}
	return logs
}

func TestOnlyNewJournalNeedsFreeSpace(t *testing.T) {
	t.Parallel()
	const moreThanAnyDisk = 1 << 62
	dir := openDir(t)
	log := openLog(t, dir)
	if err := log.StartJournal(moreThanAnyDisk); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("StartJournal on a full disk returned %v, want ENOSPC", err)
	}
	must(t, log.StoreLogs(entries(1, 1)))
	must(t, log.StartJournal(0))
	must(t, log.Close())

	log = openLog(t, dir)
	must(t, log.StartJournal(moreThanAnyDisk))
	must(t, log.StoreLogs(entries(2, 2)))
	if log.JournaledBytes() == 0 {
		t.Error("the append bypassed the existing journal")
	}
}

// A compaction can be waiting for its turn while a truncation makes its last entry the log's last.
func TestLateCompactionSparesEntryThatJournalContinues(t *testing.T) {
	t.Parallel()
	dir := openDir(t)
	var log *Log
	var overtake sync.Once
	log, err := Open(dir, Options{Run: func(w Write, do func() error) error {
		if w.Background && w.Op == opDelete {
			overtake.Do(func() {
				must(t, log.DeleteRange(4, 5))
				must(t, log.StoreLogs(entries(4, 4)))
			})
		}
		return run(w, do)
	}})
	must(t, err)
	must(t, log.StartJournal(0))
	must(t, log.StoreLogs(entries(1, 5)))
	must(t, log.DeleteRange(1, 3))
	must(t, log.Close())

	if diff := cmp.Diff(entries(4, 4), readAll(t, openLog(t, dir))); diff != "" {
		t.Errorf("log after a restart (-want +got):\n%s", diff)
	}
}

// On a slow disk, each of these fsyncs delays the first write after a follower has installed a snapshot.
func TestTruncationSkipsNeedlessWrites(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name      string
		journaled []*raft.Log
		from      uint64
		want      []string
	}{
		{"after a start", nil, 3, []string{opEnd, opDelete}},
		{"of the whole journal", entries(4, 5), 3, []string{opEnd, opEpoch, opDelete}},
		{"within the journal", entries(4, 5), 5, []string{opCheckpoint, opEnd, opEpoch, opDelete}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			dir := openDir(t)
			var ops []string
			log, err := Open(dir, Options{Run: func(w Write, do func() error) error {
				if !w.Background {
					ops = append(ops, w.Op)
				}
				return run(w, do)
			}})
			must(t, err)
			must(t, log.StoreLogs(entries(1, 3)))
			must(t, log.StartJournal(0))
			must(t, log.StoreLogs(tt.journaled))

			ops = nil
			must(t, log.DeleteRange(tt.from, 5))
			if diff := cmp.Diff(tt.want, ops); diff != "" {
				t.Errorf("writes (-want +got):\n%s", diff)
			}

			must(t, log.Close())
			if diff := cmp.Diff(entries(1, tt.from-1), readAll(t, openLog(t, dir))); diff != "" {
				t.Errorf("log after a restart (-want +got):\n%s", diff)
			}
		})
	}
}

// A compaction of the whole log looks like a truncation, until the append that it waits for has finished.
func TestDeletionSparesEntriesAppendedMeanwhile(t *testing.T) {
	t.Parallel()
	dir := openDir(t)
	synctest.Test(t, func(t *testing.T) {
		var log *Log
		deleted := make(chan error, 1)
		beforeAppend := func() {}
		log, err := Open(dir, Options{Run: func(w Write, do func() error) error {
			if w.Op == opAppend {
				beforeAppend()
			}
			return run(w, do)
		}})
		must(t, err)
		must(t, log.StartJournal(0))
		must(t, log.StoreLogs(entries(1, 3)))

		beforeAppend = func() {
			go func() { deleted <- log.DeleteRange(1, 3) }()
			synctest.Wait()
		}
		must(t, log.StoreLogs(entries(4, 6)))
		must(t, <-deleted)
		if got := log.end.last.index; got != 6 {
			t.Errorf("the end marker is at entry %d, want 6", got)
		}
		must(t, log.Close())
	})

	if diff := cmp.Diff(entries(4, 6), readAll(t, openLog(t, dir))); diff != "" {
		t.Errorf("log after a restart (-want +got):\n%s", diff)
	}
}
