package storage

import (
	"os"
	"syscall"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Test(m)) }

const testSpareBytes = 4 << 20

// startWithSpare starts a Store that has a spare, on a disk of its own.
func startWithSpare(t *testing.T) (*Store, *harness.SmallDisks) {
	t.Helper()
	disks := harness.NewSmallDisks(t)
	path := t.TempDir()
	disks.Mount(path, 64<<10)
	harness.RequireHolePunching(t, path)

	s := startTestStore(t, path, func(c *Config) { c.MaxEntryBytes = 64 << 10 })
	s.spare.grow(testSpareBytes)
	if size, _ := s.spare.size(); size < testSpareBytes {
		harness.Skip(t, "this kernel cannot allocate space beyond the end of a file")
	}
	return s, disks
}

// Small appends take far more of the journal than of a snapshot, so the log can stop while one still fits.
func TestSpareIsReleasedWhenOnlyTheJournalLacksSpace(t *testing.T) {
	t.Parallel()
	s, disks := startWithSpare(t)
	for range 100 {
		must(t, appendEntry(s, 1, []byte("small")))
	}

	disks.LeaveFree(s.cfg.Dir.Path, int(s.reserve+s.checkpointBytes()/2)>>10)
	if !s.LowOnSpace() {
		t.Fatal("the log has enough space without its spare")
	}
	s.releaseSpace(t.Context())
	if s.LowOnSpace() {
		t.Error("the log is still low on space")
	}
}

// A quota doesn't show in the free space, so the refused write is the first sign of it.
func TestStartThatHitsAQuotaRetriesWithoutItsSpare(t *testing.T) {
	t.Parallel()
	s, _ := startWithSpare(t)

	if !s.onFull(syscall.EDQUOT) {
		t.Error("the write is not retried although there was a spare")
	}
	if size, _ := s.spare.size(); size != 0 {
		t.Errorf("the spare has %d bytes, want none", size)
	}
	if s.onFull(syscall.EDQUOT) {
		t.Error("the write is retried again")
	}
}
