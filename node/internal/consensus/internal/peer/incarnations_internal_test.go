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

// historyOf returns the history of a node in the incarnation with this number. Each letter of ids is
// the id of an incarnation.
func historyOf(number uint64, ids string) incarnationHistory {
	return incarnationHistory{Number: number, IDs: strings.Split(ids, "")}
}

// A peer is an older copy if its history does not continue the one that it stated earlier.
func TestOlderCopyIsNoticed(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		earlier []incarnationHistory
		now     incarnationHistory
		older   bool
	}{
		"the first":                          {nil, historyOf(1, "a"), false},
		"the next":                           {[]incarnationHistory{historyOf(1, "a")}, historyOf(2, "ab"), false},
		"after some unknown incarnations":    {[]incarnationHistory{historyOf(1, "a")}, historyOf(4, "abcd"), false},
		"another connection":                 {[]incarnationHistory{historyOf(2, "ab")}, historyOf(2, "ab"), false},
		"an older copy":                      {[]incarnationHistory{historyOf(3, "abc")}, historyOf(2, "ax"), true},
		"a copy that is one incarnation old": {[]incarnationHistory{historyOf(3, "abc")}, historyOf(3, "abx"), true},
		"a copy that was started again":      {[]incarnationHistory{historyOf(3, "abc")}, historyOf(5, "abxyz"), true},
		"a copy from an earlier incarnation": {[]incarnationHistory{historyOf(2, "ab"), historyOf(3, "abc")}, historyOf(2, "ab"), true},
		"a peer without a history":           {[]incarnationHistory{historyOf(3, "abc")}, incarnationHistory{}, false},
	} {
		path := filepath.Join(t.TempDir(), IncarnationsFile)
		for i, l := range append(tt.earlier, tt.now) {
			kept, err := OpenIncarnations(path, "run") // known incarnations survive a restart of the node
			if err != nil {
				t.Fatal(err)
			}
			err = kept.noteIncarnation("n2", "name", l, true)
			if older := errors.Is(err, ErrOlderCopy); older != (tt.older && i == len(tt.earlier)) || (err != nil && !older) {
				t.Errorf("%s: noteIncarnation with history %+v: got error %v, want ErrOlderCopy: %v, and no other error", name, l, err, tt.older && i == len(tt.earlier))
			}
		}
	}
}

// directory is the file of incarnations in a data directory, and what its last start has made of it.
type directory struct {
	*Incarnations
	t    *testing.T
	path string
}

func newDirectory(t *testing.T) *directory {
	d := &directory{t: t, path: filepath.Join(t.TempDir(), IncarnationsFile)}
	d.start(1)
	return d
}

// start starts the directory's node so many times.
func (d *directory) start(times int) {
	for range times {
		var err error
		d.Incarnations, err = OpenIncarnations(d.path, datadir.RandomID())
		if err != nil {
			d.t.Fatal(err)
		}
	}
}

// copy returns a copy of the directory that has been started so many times.
func (d *directory) copy(starts int) *directory {
	copied := &directory{t: d.t, path: filepath.Join(d.t.TempDir(), IncarnationsFile)}
	if err := os.Link(d.path, copied.path); err != nil { // a start replaces the file
		d.t.Fatal(err)
	}
	copied.start(starts)
	return copied
}

// meet makes the part of a handshake in which d checks the directory of member "m".
func (d *directory) meet(member *directory) error {
	return d.noteIncarnation("m", "name", member.history(d.request("m")...), true)
}

// want checks the result of meet.
func (d *directory) want(want error, what string, member *directory) {
	d.t.Helper()
	if err := d.meet(member); !errors.Is(err, want) {
		d.t.Errorf("%s: error = %v, want %v", what, err, want)
	}
}

// manyStarts is more than a node states without being asked, and more than it keeps without need.
const manyStarts = 2*statedIncarnations + 1

// No number of starts makes a peer accept an older copy, or refuse the newest directory.
func TestManyStartsHideNoCopy(t *testing.T) {
	t.Parallel()
	peer := newDirectory(t)
	newest := newDirectory(t)
	older := newest.copy(0)
	newest.start(1)
	peer.want(nil, "the first meeting", newest)
	for starts := range manyStarts {
		older.start(1)
		peer.want(ErrOlderCopy, fmt.Sprint("the copy after ", starts+1, " starts"), older)
	}
	newest.start(manyStarts)
	if err := peer.noteIncarnation("m", "name", newest.history(), true); !errors.Is(err, errHistoryChanged) {
		t.Errorf("a history without the known incarnation: error = %v, want %v", err, errHistoryChanged)
	}
	peer.want(nil, "the newest directory after many starts", newest)
}

// A peer that has missed many starts cannot tell whether a history that another member passes on
// continues the one that it knows. The directory must then have both.
func TestPassedOnHistoryWithAGap(t *testing.T) {
	t.Parallel()
	peer := newDirectory(t)
	newest := newDirectory(t)
	before := newest.copy(manyStarts)
	newest.start(1)
	peer.want(nil, "the first meeting", newest)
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
	peer.want(ErrOlderCopy, "a copy from the time that the peer has missed", after)
	peer.want(nil, "the newest directory", newest)
}

// A node that has joined stores no copy that contradicts a hint, even if both have restarted.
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
	joined.want(nil, "the newest directory", newest)
	joined.want(ErrOlderCopy, "the copy after the newest directory", older)
}

// A directory forgets the ids that no member needs. A peer that still asks for one, because its own
// directory is old, accepts it.
func TestEarlierIncarnationsAreForgotten(t *testing.T) {
	t.Parallel()
	peer := newDirectory(t)
	d := newDirectory(t)
	peer.want(nil, "the first meeting", d)
	d.start(manyStarts)
	if err := d.forgetEarlier(); err != nil {
		t.Fatal(err)
	}
	d.start(1)
	if got, want := len(d.Stored.IDs), statedIncarnations+1; got != want {
		t.Errorf("the directory has %d ids, want %d", got, want)
	}
	peer.want(nil, "a directory that has forgotten the known incarnation", d)
}

// If a peer's incarnation cannot be stored, the peer is refused, and its next connection tries again.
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
			t.Errorf("noteIncarnation that cannot store the incarnation: got %v, want an error other than ErrOlderCopy", err)
		}
	}
}

func TestDamagedIncarnations(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), IncarnationsFile)
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenIncarnations(path, "run"); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("got error %v, want one that names the file", err)
	}
}
