package peer

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/disk/datadir"
)

// newHistory returns a history ending at the given incarnation number. Each letter in ids is one
// incarnation ID.
func newHistory(number uint64, ids string) incarnationHistory {
	return incarnationHistory{Number: number, IDs: strings.Split(ids, "")}
}

// A peer must be rejected as an older copy if its history does not extend the one that it reported
// earlier.
func TestRestartHistoryRevealsOutdatedDataDir(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		earlier   []incarnationHistory
		now       incarnationHistory
		wantOlder bool
	}{
		"first incarnation":           {nil, newHistory(1, "a"), false},
		"next incarnation":            {[]incarnationHistory{newHistory(1, "a")}, newHistory(2, "ab"), false},
		"skipped incarnations":        {[]incarnationHistory{newHistory(1, "a")}, newHistory(4, "abcd"), false},
		"same incarnation reconnects": {[]incarnationHistory{newHistory(2, "ab")}, newHistory(2, "ab"), false},
		"copy with a lower number":    {[]incarnationHistory{newHistory(3, "abc")}, newHistory(2, "ax"), true},
		"copy with the same number":   {[]incarnationHistory{newHistory(3, "abc")}, newHistory(3, "abx"), true},
		"copy with a higher number":   {[]incarnationHistory{newHistory(3, "abc")}, newHistory(5, "abxyz"), true},
		"earlier incarnation returns": {[]incarnationHistory{newHistory(2, "ab"), newHistory(3, "abc")}, newHistory(2, "ab"), true},
		"no history reported":         {[]incarnationHistory{newHistory(3, "abc")}, incarnationHistory{}, false},
	} {
		path := filepath.Join(t.TempDir(), IncarnationsFile)
		for i, history := range append(tt.earlier, tt.now) {
			// Reopen the file each time to check that incarnations survive a restart.
			incarnations, err := OpenIncarnations(path, "run")
			if err != nil {
				t.Fatal(err)
			}

			var wantErr error
			if tt.wantOlder && i == len(tt.earlier) {
				wantErr = ErrOlderCopy
			}
			if err := incarnations.record("n2", "name", history, true); !errors.Is(err, wantErr) {
				t.Errorf("%s: recording restart history %+v: error = %v, want %v", name, history, err, wantErr)
			}
		}
	}
}

// testDir stands in for a data directory. It holds an incarnations file and the Incarnations from
// its most recent startup.
type testDir struct {
	*Incarnations
	t    *testing.T
	path string
}

func newTestDir(t *testing.T) *testDir {
	t.Helper()
	d := &testDir{t: t, path: filepath.Join(t.TempDir(), IncarnationsFile)}
	d.start(1)
	return d
}

// start simulates starting the node the given number of times.
func (d *testDir) start(times int) {
	d.t.Helper()
	for range times {
		var err error
		d.Incarnations, err = OpenIncarnations(d.path, datadir.RandomID())
		if err != nil {
			d.t.Fatal(err)
		}
	}
}

// copy clones the directory and starts the clone the given number of times.
func (d *testDir) copy(starts int) *testDir {
	d.t.Helper()
	copied := &testDir{t: d.t, path: filepath.Join(d.t.TempDir(), IncarnationsFile)}
	if err := os.Link(d.path, copied.path); err != nil { // a hard link is enough, since startup replaces the file
		d.t.Fatal(err)
	}
	copied.start(starts)
	return copied
}

// handshake runs the part of a handshake in which d checks the incarnations of member "m".
func (d *testDir) handshake(member *testDir) error {
	return d.record("m", "name", member.history(d.numbersToRequest("m")...), true)
}

// checkHandshake checks that a handshake with member returns the wanted error.
func (d *testDir) checkHandshake(want error, desc string, member *testDir) {
	d.t.Helper()
	if err := d.handshake(member); !errors.Is(err, want) {
		d.t.Errorf("%s: handshake error = %v, want %v", desc, err, want)
	}
}

// manyStarts exceeds both the number of incarnations that a node reports unasked and the threshold
// for pruning.
const manyStarts = 2*recentIncarnations + 1

// No matter how often either is restarted, a peer must reject an older copy and accept the
// up-to-date directory.
func TestOutdatedDataDirIsDetectedAfterManyRestarts(t *testing.T) {
	t.Parallel()
	peer := newTestDir(t)
	newest := newTestDir(t)
	older := newest.copy(0)
	newest.start(1)
	peer.checkHandshake(nil, "first contact", newest)

	for starts := range manyStarts {
		older.start(1)
		peer.checkHandshake(ErrOlderCopy, fmt.Sprint("the copy after ", starts+1, " starts"), older)
	}

	newest.start(manyStarts)
	if err := peer.record("m", "name", newest.history(), true); !errors.Is(err, errHistoryChanged) {
		t.Errorf("recording a peer's incomplete restart history returned %v, want %v", err, errHistoryChanged)
	}
	peer.checkHandshake(nil, "the up-to-date directory after many starts", newest)
}

// A peer that has missed many restarts cannot tell whether a relayed history extends the one that
// it knows, so it must check the member's directory against both.
func TestGapInRestartHistoryDoesNotHideOutdatedDataDir(t *testing.T) {
	t.Parallel()
	peer := newTestDir(t)
	newest := newTestDir(t)
	before := newest.copy(manyStarts)
	newest.start(1)
	peer.checkHandshake(nil, "first contact", newest)

	newest.start(manyStarts)
	after := newest.copy(1)
	newest.start(1)

	misled := peer.copy(1)
	for d, relayed := range map[*testDir]*testDir{peer: newest, misled: before} {
		d.recordRelayed("m", "name", relayed.history())
		if err := d.save("m"); err != nil {
			t.Fatal(err)
		}
		d.start(1)
	}

	misled.checkHandshake(ErrOlderCopy, "a copy that another member has accepted", before)
	peer.checkHandshake(ErrOlderCopy, "a copy made while the peer was offline", after)
	peer.checkHandshake(nil, "the up-to-date directory", newest)
}

// A newly joined node must not store an incarnation that contradicts a hint, even after both nodes
// have restarted.
func TestNewNodeSavesRestartHistoryOfEachPeer(t *testing.T) {
	t.Parallel()
	joined := newTestDir(t)
	newest := newTestDir(t)
	older := newest.copy(manyStarts)
	newest.start(1)

	joined.recordHints(map[string]incarnationHistory{"m": newest.history()})
	if err := joined.save(noMember); err != nil {
		t.Fatal(err)
	}
	joined.start(1)

	joined.checkHandshake(nil, "the copy", older)
	joined.checkHandshake(nil, "the up-to-date directory", newest)
	joined.checkHandshake(ErrOlderCopy, "the copy after the up-to-date directory", older)
}

// Incarnation IDs are pruned once no member needs them. A peer with an outdated directory may still
// ask for a pruned ID, and should accept the node anyway.
func TestOldRestartRecordsArePruned(t *testing.T) {
	t.Parallel()
	peer := newTestDir(t)
	d := newTestDir(t)
	peer.checkHandshake(nil, "first contact", d)

	d.start(manyStarts)
	if err := d.prune(); err != nil {
		t.Fatal(err)
	}
	d.start(1)

	if got, want := len(d.Stored.IDs), recentIncarnations+1; got != want {
		t.Errorf("%d restart records remain after pruning, want %d", got, want)
	}
	peer.checkHandshake(nil, "a directory that has forgotten the known incarnation", d)
}

// A peer must be rejected if its incarnation cannot be saved, and the save must be retried on its
// next connection.
func TestPeerIsRejectedIfItsRestartCannotBeRecorded(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "d")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	s, err := OpenIncarnations(filepath.Join(dir, IncarnationsFile), "run")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}

	for range 2 {
		if err := s.record("n2", "name", newHistory(1, "a"), true); err == nil || errors.Is(err, ErrOlderCopy) {
			t.Errorf("recording a peer's restart after the data directory was deleted: error = %v, want an error other than ErrOlderCopy", err)
		}
	}
}

func TestErrorForCorruptRestartHistoryNamesTheFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), IncarnationsFile)
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	_, err := OpenIncarnations(path, "run")
	wantErrorContaining(t, "opening an empty incarnations file", err, path)
}
