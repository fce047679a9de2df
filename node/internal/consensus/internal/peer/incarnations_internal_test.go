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
func historyOf(number uint64, ids string) incarnationHistory {
	return incarnationHistory{Number: number, IDs: strings.Split(ids, "")}
}

// A peer must be rejected as an older copy if its history does not extend the one that it reported
// earlier.
func TestOlderCopyIsNoticed(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		earlier []incarnationHistory
		now     incarnationHistory
		older   bool
	}{
		"first incarnation":           {nil, historyOf(1, "a"), false},
		"next incarnation":            {[]incarnationHistory{historyOf(1, "a")}, historyOf(2, "ab"), false},
		"skipped incarnations":        {[]incarnationHistory{historyOf(1, "a")}, historyOf(4, "abcd"), false},
		"same incarnation reconnects": {[]incarnationHistory{historyOf(2, "ab")}, historyOf(2, "ab"), false},
		"copy with a lower number":    {[]incarnationHistory{historyOf(3, "abc")}, historyOf(2, "ax"), true},
		"copy with the same number":   {[]incarnationHistory{historyOf(3, "abc")}, historyOf(3, "abx"), true},
		"copy with a higher number":   {[]incarnationHistory{historyOf(3, "abc")}, historyOf(5, "abxyz"), true},
		"earlier incarnation returns": {[]incarnationHistory{historyOf(2, "ab"), historyOf(3, "abc")}, historyOf(2, "ab"), true},
		"no history reported":         {[]incarnationHistory{historyOf(3, "abc")}, incarnationHistory{}, false},
	} {
		path := filepath.Join(t.TempDir(), IncarnationsFile)
		for i, l := range append(tt.earlier, tt.now) {
			// Reopen the file each time to check that incarnations survive a restart.
			kept, err := OpenIncarnations(path, "run")
			if err != nil {
				t.Fatal(err)
			}

			var wantErr error
			if tt.older && i == len(tt.earlier) {
				wantErr = ErrOlderCopy
			}
			if err := kept.noteIncarnation("n2", "name", l, true); !errors.Is(err, wantErr) {
				t.Errorf("%s: record(%+v) = %v, want %v", name, l, err, wantErr)
			}
		}
	}
}

// testDir stands in for a data directory. It holds an incarnations file and the Incarnations from
// its most recent startup.
type directory struct {
	*Incarnations
	t    *testing.T
	path string
}

func newDirectory(t *testing.T) *directory {
	t.Helper()
	d := &directory{t: t, path: filepath.Join(t.TempDir(), IncarnationsFile)}
	d.start(1)
	return d
}

// start simulates starting the node the given number of times.
func (d *directory) start(times int) {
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
func (d *directory) copy(starts int) *directory {
	d.t.Helper()
	copied := &directory{t: d.t, path: filepath.Join(d.t.TempDir(), IncarnationsFile)}
	if err := os.Link(d.path, copied.path); err != nil { // a hard link is enough, since startup replaces the file
		d.t.Fatal(err)
	}
	copied.start(starts)
	return copied
}

// handshake runs the part of a handshake in which d checks the incarnations of member "m".
func (d *directory) meet(member *directory) error {
	return d.noteIncarnation("m", "name", member.history(d.request("m")...), true)
}

// checkHandshake checks that a handshake with member returns the wanted error.
func (d *directory) want(want error, what string, member *directory) {
	d.t.Helper()
	if err := d.meet(member); !errors.Is(err, want) {
		d.t.Errorf("%s: handshake error = %v, want %v", what, err, want)
	}
}

// manyStarts exceeds both the number of incarnations that a node reports unasked and the threshold
// for pruning.
const manyStarts = 2*statedIncarnations + 1

// No matter how often either is restarted, a peer must reject an older copy and accept the
// up-to-date directory.
func TestManyStartsHideNoCopy(t *testing.T) {
	t.Parallel()
	peer := newDirectory(t)
	newest := newDirectory(t)
	older := newest.copy(0)
	newest.start(1)
	peer.want(nil, "first contact", newest)

	for starts := range manyStarts {
		older.start(1)
		peer.want(ErrOlderCopy, fmt.Sprint("the copy after ", starts+1, " starts"), older)
	}

	newest.start(manyStarts)
	if err := peer.noteIncarnation("m", "name", newest.history(), true); !errors.Is(err, errHistoryChanged) {
		t.Errorf("a history without the known incarnation: error = %v, want %v", err, errHistoryChanged)
	}
	peer.want(nil, "the up-to-date directory after many starts", newest)
}

// A peer that has missed many restarts cannot tell whether a relayed history extends the one that
// it knows, so it must check the member's directory against both.
func TestPassedOnHistoryWithAGap(t *testing.T) {
	t.Parallel()
	peer := newDirectory(t)
	newest := newDirectory(t)
	before := newest.copy(manyStarts)
	newest.start(1)
	peer.want(nil, "first contact", newest)

	newest.start(manyStarts)
	after := newest.copy(1)
	newest.start(1)

	misled := peer.copy(1)
	for d, passedOn := range map[*directory]*directory{peer: newest, misled: before} {
		d.notePassedOn("m", "name", passedOn.history())
		if err := d.save("m"); err != nil {
			t.Fatal(err)
		}
		d.start(1)
	}

	misled.want(ErrOlderCopy, "a copy that another member has accepted", before)
	peer.want(ErrOlderCopy, "a copy made while the peer was offline", after)
	peer.want(nil, "the up-to-date directory", newest)
}

// A newly joined node must not store an incarnation that contradicts a hint, even after both nodes
// have restarted.
func TestHintOutlastsARestart(t *testing.T) {
	t.Parallel()
	joined := newDirectory(t)
	newest := newDirectory(t)
	older := newest.copy(manyStarts)
	newest.start(1)

	joined.noteHints(map[string]incarnationHistory{"m": newest.history()})
	if err := joined.save(noMember); err != nil {
		t.Fatal(err)
	}
	joined.start(1)

	joined.want(nil, "the copy", older)
	joined.want(nil, "the up-to-date directory", newest)
	joined.want(ErrOlderCopy, "the copy after the up-to-date directory", older)
}

// Incarnation IDs are pruned once no member needs them. A peer with an outdated directory may still
// ask for a pruned ID, and should accept the node anyway.
func TestEarlierIncarnationsAreForgotten(t *testing.T) {
	t.Parallel()
	peer := newDirectory(t)
	d := newDirectory(t)
	peer.want(nil, "first contact", d)

	d.start(manyStarts)
	if err := d.forgetEarlier(); err != nil {
		t.Fatal(err)
	}
	d.start(1)

	if got, want := len(d.Stored.IDs), statedIncarnations+1; got != want {
		t.Errorf("%d incarnation IDs remain after pruning, want %d", got, want)
	}
	peer.want(nil, "a directory that has forgotten the known incarnation", d)
}

// A peer must be rejected if its incarnation cannot be saved, and the save must be retried on its
// next connection.
func TestStartThatCannotBeKept(t *testing.T) {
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
		if err := s.noteIncarnation("n2", "name", historyOf(1, "a"), true); err == nil || errors.Is(err, ErrOlderCopy) {
			t.Errorf("record with a missing data directory = %v, want an error other than ErrOlderCopy", err)
		}
	}
}

func TestDamagedIncarnations(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), IncarnationsFile)
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	_, err := OpenIncarnations(path, "run")
	wantErrorContaining(t, "opening an empty incarnations file", err, path)
}
