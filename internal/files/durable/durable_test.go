package durable_test

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/files/durable"
	"github.com/google/go-cmp/cmp"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantContents(t *testing.T, path, want string) {
	t.Helper()
	got, err := os.ReadFile(path)
	must(t, err)
	if string(got) != want {
		t.Errorf("%s contains %q, want %q", path, got, want)
	}
}

func TestFailedWriteKeepsTheOldFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	must(t, durable.WriteFile(path, []byte("old"), 0o600))

	failure := errors.New("source failed")
	err := durable.Write(path, 0o600, func(f *os.File) error {
		_, err := f.WriteString("half")
		return errors.Join(err, failure)
	})

	if !errors.Is(err, failure) {
		t.Errorf("Write with a failing callback returned %v, want %v", err, failure)
	}
	wantContents(t, path, "old")
	if entries, _ := os.ReadDir(dir); len(entries) != 1 {
		t.Errorf("after a failed write, the directory contains %v, want only the original file", entries)
	}
}

// names returns the names of the entries in dir.
func names(t *testing.T, dir string) (all []string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	must(t, err)
	for _, e := range entries {
		all = append(all, e.Name())
	}
	return all
}

// crashWhileWriting starts writing path and never finishes.
func crashWhileWriting(path string) {
	var wg sync.WaitGroup
	wg.Go(func() {
		_ = durable.Write(path, 0o600, func(*os.File) error {
			runtime.Goexit()
			return nil
		})
	})
	wg.Wait()
}

func TestLeftoversDoNotPileUp(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"file", "file[1]*", strings.Repeat("é", 127)} {
		dir := t.TempDir()
		path := filepath.Join(dir, name)

		for range 5 {
			crashWhileWriting(path)
		}
		if got := names(t, dir); len(got) != 2 {
			t.Errorf("after five crashes, the directory contains %q, want two leftovers", got)
		}

		must(t, durable.WriteFile(path, []byte("new"), 0o600))
		if diff := cmp.Diff([]string{name}, names(t, dir)); diff != "" {
			t.Errorf("files after a successful write (-want +got):\n%s", diff)
		}
	}
}

// Backups with dated names never write the same file again.
func TestAbandonedLeftoversOfOtherFilesAreRemoved(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	crashWhileWriting(filepath.Join(dir, "monday"))
	must(t, os.WriteFile(filepath.Join(dir, "sunday"), nil, 0o600))
	for _, name := range names(t, dir) {
		must(t, os.Chtimes(filepath.Join(dir, name), time.Time{}, time.Now().Add(-23*time.Hour)))
	}

	must(t, durable.WriteFile(filepath.Join(dir, "tuesday"), nil, 0o600))

	if diff := cmp.Diff([]string{"sunday", "tuesday"}, names(t, dir)); diff != "" {
		t.Errorf("files (-want +got):\n%s", diff)
	}
}

func TestOvertakenWriterDoesNotPublishOlderContents(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "file")

	err := durable.Write(path, 0o600, func(*os.File) error { return durable.WriteFile(path, []byte("newer"), 0o600) })

	if err == nil || !strings.Contains(err.Error(), "another process") {
		t.Errorf("Write = %v, want an error about another process", err)
	}
	wantContents(t, path, "newer")
}

// The certs command relies on this to keep a partly written key out of git.
func TestLeftoverMatchesIgnoreRuleOfItsTarget(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()

	crashWhileWriting(filepath.Join(dir, "ca.key"))

	if got := names(t, dir)[0]; filepath.Ext(got) != ".key" {
		t.Errorf("the leftover is named %s, want a match for *.key", got)
	}
}

func TestWriteLeavesOtherFilesAlone(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	must(t, os.WriteFile(path+".part", []byte("a download"), 0o600))

	must(t, durable.Write(filepath.Join(dir, "other.file"), 0o600, func(*os.File) error {
		return durable.WriteFile(path, nil, 0o600)
	}))

	wantContents(t, path+".part", "a download")
}

// A backup can start while the previous one is still running, on a share whose locks don't work.
func TestOverlappingWriterNeverPublishesAnothersFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "file")
	must(t, durable.WriteFile(path, []byte("old"), 0o600))
	secondStarted, firstDone, secondErr := make(chan struct{}), make(chan struct{}), make(chan error)

	firstErr := durable.Write(path, 0o600, func(f *os.File) error {
		must(t, syscall.Flock(int(f.Fd()), syscall.LOCK_UN)) // other hosts would not see a lock
		go func() {
			secondErr <- durable.Write(path, 0o600, func(f *os.File) error {
				close(secondStarted)
				<-firstDone
				_, err := f.WriteString("second")
				return err
			})
		}()
		<-secondStarted
		_, err := f.WriteString("first")
		return err
	})

	must(t, firstErr)
	wantContents(t, path, "first")

	close(firstDone)
	must(t, <-secondErr)
	wantContents(t, path, "second")
}
