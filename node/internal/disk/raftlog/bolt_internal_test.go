package raftlog

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// If a bbolt file with many unused pages has filled the disk, the next start compacts the file.
// That works even if the pages in use take more space than the disk has free.
func TestBoltFileIsCompactedOnAFullDisk(t *testing.T) {
	const entry = 1 << 20
	disks := harness.NewSmallDisks(t)
	dir := t.TempDir()
	disks.Mount(dir, 64<<10)
	path := filepath.Join(dir, "raft.db")
	b, err := openBolt(path, false, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	for i := range uint64(16) {
		if err := b.StoreLogs([]*raft.Log{{Index: i + 1, Data: bytes.Repeat([]byte{byte(i + 1)}, entry)}}); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.DeleteRange(1, 12); err != nil {
		t.Fatal(err)
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	disks.Leave(dir, 3<<10) // less than the four remaining entries take
	if b, err = openBolt(path, true, hclog.NewNullLogger()); err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if free := disk.Free(dir); free < 10*entry {
		t.Errorf("after the start, %s are free, want at least %s", disk.MiB(free), disk.MiB(10*entry))
	}
	for i := uint64(13); i <= 16; i++ {
		var l raft.Log
		if err := b.GetLog(i, &l); err != nil || !bytes.Equal(l.Data, bytes.Repeat([]byte{byte(i)}, entry)) {
			t.Errorf("entry %d: got %d bytes and error %v, want the bytes that were written", i, len(l.Data), err)
		}
	}
}

// An append and the compaction after it fit into the reserve, wherever the leaves of the file end.
func TestBoltReserveIsEnough(t *testing.T) {
	const entry = 64 << 10
	disks := harness.NewSmallDisks(t)
	dir := t.TempDir()
	disks.Mount(dir, 8<<10)
	path := filepath.Join(dir, "raft.db")
	for last := uint64(2); last <= 12; last++ {
		for removed := uint64(1); removed < last; removed++ {
			disks.Leave(dir, 8<<10)
			b, err := openBolt(path, false, hclog.NewNullLogger())
			must(t, err)
			store := func(index uint64) error {
				return b.StoreLogs([]*raft.Log{{Index: index, Data: make([]byte, entry)}})
			}
			for index := uint64(1); index < last; index++ {
				must(t, store(index))
			}
			disks.Leave(dir, int(2*entry+b.ReserveBytes(entry))>>10) // as storage.Store does
			if err := store(last); err != nil {
				t.Fatalf("append entry %d: %v", last, err)
			}
			if err := b.DeleteRange(1, removed); err != nil {
				t.Fatalf("remove %d of %d entries: %v", removed, last, err)
			}
			must(t, b.Close())
			must(t, os.Remove(path))
		}
	}
}

// A power failure can tear raft.db while the first start creates it. For a member, the same file is
// damage.
func TestTornFirstBoltFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "raft.db")
	db, err := bbolt.Open(path, 0o600, boltOptions())
	must(t, err)
	must(t, db.Close())
	whole := readFile(t, path)
	page := os.Getpagesize()
	for lost := range 4 {
		zeroed := bytes.Clone(whole)
		clear(zeroed[lost*page:][:page])
		for _, torn := range [][]byte{zeroed, whole[:lost*page]} {
			must(t, os.WriteFile(path, torn, 0o600))
			if _, err := openBolt(path, true, hclog.NewNullLogger()); err == nil || !bytes.Equal(readFile(t, path), torn) {
				t.Fatalf("without page %d: a member has accepted or changed the file (%v)", lost, err)
			}
			b, err := openBolt(path, false, hclog.NewNullLogger())
			must(t, err)
			must(t, b.StoreLogs(entries(1, 1)))
			must(t, b.Close())
		}
	}
}
