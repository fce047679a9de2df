package raftlog

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/test/harness"
	"github.com/hashicorp/raft"
)

var modelSeeds = flag.Uint64("seeds", 4, "number of random histories for TestLogMatchesModel")

// A model is a Log along with the slice that it must behave like.
type model struct {
	t    *testing.T
	rng  *rand.Rand
	dir  *datadir.Dir
	log  *Log
	want []*raft.Log

	next, term uint64 // of the next entry
	wraps      int

	copies    []harness.Directory // the files at the last few starts, checkpoints and truncations
	truncated bool                // whether nothing has been appended since the last truncation
}

// Through any history of writes, crashes and restarts, the log must hold exactly what was stored and
// not deleted. Only an append that was torn by a crash may go either way. If one file goes back to
// an older copy, the log must be refused or the same.
func TestLogMatchesModel(t *testing.T) {
	t.Parallel()
	for seed := range *modelSeeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			m := &model{t: t, rng: rand.New(rand.NewPCG(seed, 0)), dir: openDir(t), next: 1, term: 1}
			m.open()
			defer func() { m.log.Close() }()

			steps := []func(){
				m.append, m.append, m.append, m.fillRing, m.checkpoint, m.compact, m.truncate, m.truncate,
				m.installSnapshot, m.crash, m.crash, m.tearAppend, m.tearAppend, m.conflict, m.revert, m.revert, m.release,
			}
			for i := 0; i < 120 || (m.wraps == 0 && i < 1000); i++ {
				steps[m.rng.IntN(len(steps))]()
				m.check()
			}
			if m.wraps == 0 {
				t.Error("the journal never wrapped")
			}
		})
	}
}

func equalLogs(a, b []*raft.Log) bool {
	return slices.EqualFunc(a, b, func(a, b *raft.Log) bool {
		return a.Index == b.Index && a.Term == b.Term && a.Type == b.Type && a.AppendedAt.Equal(b.AppendedAt) &&
			bytes.Equal(a.Data, b.Data) && bytes.Equal(a.Extensions, b.Extensions)
	})
}

func (m *model) check() {
	got := readAll(m.t, m.log)
	if !equalLogs(got, m.want) {
		m.t.Fatalf("the log has %d entries that differ from the model's %d", len(got), len(m.want))
	}
	if end := m.log.end.last.index; len(got) > 0 && end > m.next-1 {
		m.t.Fatalf("the end marker is at entry %d, but the log ends at entry %d", end, m.next-1)
	}
}

// open opens the log. As on a full disk, it sometimes goes without the journal.
func (m *model) open() {
	var err error
	m.log, err = Open(m.dir, Options{Run: m.run})
	must(m.t, err)
	must(m.t, scan(m.log))
	m.log.maxSegmentBytes = testSegmentBytes
	if m.rng.IntN(6) > 0 {
		must(m.t, m.log.StartJournal(0))
	}
	m.copyFiles()
}

// run is a Runner that copies the files in the middle of a truncation.
func (m *model) run(w Write, do func() error) error {
	if (w.Op == opEnd || w.Op == opDelete) && !w.Background {
		m.copyFiles()
	}
	return run(w, do)
}

func (m *model) copyFiles() {
	m.copies = append(m.copies[max(0, len(m.copies)-3):], m.readFiles())
}

// readFiles returns the files as a crash would leave them.
func (m *model) readFiles() harness.Directory {
	m.log.boltMu.Lock()
	defer m.log.boltMu.Unlock()
	m.log.segments.freeMu.Lock()
	defer m.log.segments.freeMu.Unlock()
	return harness.ReadDir(m.t, m.dir.Path)
}

// store appends up to three entries with up to maxBytes of data each.
func (m *model) store(maxBytes int) {
	var logs []*raft.Log
	for range 1 + m.rng.IntN(3) {
		logs = append(logs, &raft.Log{
			Index: m.next, Term: m.term, Type: raft.LogType(m.rng.IntN(3)), AppendedAt: time.Unix(0, m.rng.Int64()),
			Data:       bytes.Repeat([]byte{byte(m.rng.Uint32())}, m.rng.IntN(maxBytes)),
			Extensions: make([]byte, m.rng.IntN(3)),
		})
		m.next++
	}

	_, before := m.log.tail.peek()
	must(m.t, m.log.StoreLogs(logs))
	if _, after := m.log.tail.peek(); after/journalBytes > before/journalBytes {
		m.wraps++
	}
	m.want = append(m.want, logs...)
	m.truncated = false
}

func (m *model) append() { m.store([]int{2, 100, 2 * blockBytes, testSegmentBytes / 2}[m.rng.IntN(4)]) }

// fillRing appends about as much as the journal holds, and then crashes half of the time.
func (m *model) fillRing() {
	m.compact()
	for range 100 + m.rng.IntN(60) {
		m.store(maxRingRecordBytes / 2)
	}
	if m.rng.IntN(2) == 0 {
		m.crash()
	}
}

func (m *model) checkpoint() {
	must(m.t, m.log.transact(opCheckpoint, m.log.checkpoint))
	m.copyFiles()
}

// release frees all unused space, after which only the segments that the log needs may be left.
func (m *model) release() {
	must(m.t, m.log.ReleaseSpace())
	if files := segmentFiles(m.t, m.dir); len(files) > len(m.want)+1 {
		m.t.Fatalf("%d segments are left for %d entries", len(files), len(m.want))
	}
}

func (m *model) compact() {
	if len(m.want) < 2 {
		return
	}
	n := 1 + m.rng.IntN(len(m.want)-1)
	must(m.t, m.log.DeleteRange(m.want[0].Index, m.want[n-1].Index))
	m.want = m.want[n:]
}

// truncate deletes a few entries that have just been appended, and then crashes half of the time.
func (m *model) truncate() {
	m.store(100)
	m.store(100)
	m.deleteLast()
	if m.rng.IntN(2) == 0 {
		m.crash()
	}
}

func (m *model) deleteLast() {
	keep := max(0, len(m.want)-1-m.rng.IntN(6))
	must(m.t, m.log.DeleteRange(m.want[keep].Index, m.next-1))
	m.next = m.want[keep].Index
	m.want = m.want[:keep]
	m.term++
	m.truncated = true
}

// conflict does what a former leader does after a restart: it replaces its last entries with more.
func (m *model) conflict() {
	m.store(100)
	m.crash()
	m.deleteLast()
	for range 8 {
		m.store(100)
	}
	for _, old := range m.copies[len(m.copies)-3:] { // from before and during the truncation
		m.checkReverted(old, fileName)
	}
}

// installSnapshot empties the log, which may then continue before or after its old end.
func (m *model) installSnapshot() {
	if len(m.want) == 0 {
		return
	}
	must(m.t, m.log.DeleteRange(m.want[0].Index, m.next-1))
	m.next = m.want[0].Index + m.rng.Uint64N(2*uint64(len(m.want)))
	m.want = nil
	m.term++
	m.truncated = true
}

func (m *model) crash() {
	must(m.t, m.log.Close())
	m.open()
}

// revert tries an older copy of one file.
func (m *model) revert() {
	if m.truncated || len(m.want) == 0 {
		m.store(100) // until then, undoing the truncation is no different from a crash just before it
	}
	names := []string{fileName, journalFileName, endFileName, "node.json"}
	files := segmentFiles(m.t, m.dir)
	for _, path := range files[max(0, len(files)-3):] { // if it has no older copy, it ends up empty
		names = append(names, filepath.Join(datadir.SegmentsDir, filepath.Base(path)))
	}
	name := names[m.rng.IntN(len(names))]
	m.checkReverted(m.copies[m.rng.IntN(len(m.copies))], name)
}

// checkReverted opens a copy of the directory in which the named file comes from old.
func (m *model) checkReverted(old harness.Directory, name string) {
	files := m.readFiles()
	files[name] = old[name]
	got, err := m.readCopy(files)
	if errors.Is(err, datadir.ErrDamaged) {
		return
	}

	must(m.t, err)
	got = got[max(0, len(got)-len(m.want)):] // an older copy has had fewer compactions
	if !equalLogs(got, m.want) {
		m.t.Fatalf("an older %s went undetected and changed the log", name)
	}
}

// readCopy returns the entries in files, unless a node would refuse them.
func (m *model) readCopy(files harness.Directory) ([]*raft.Log, error) {
	path := m.t.TempDir()
	defer os.RemoveAll(path)
	files.Write(m.t, path)
	return readDirectory(m.t, path)
}

// readDirectory is like readCopy, but for the files at path.
func readDirectory(t *testing.T, path string) ([]*raft.Log, error) {
	t.Helper()
	dir, err := datadir.Open(path, "n1")
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	log, err := Open(dir, Options{ReadOnly: true})
	if err != nil {
		return nil, err
	}
	defer log.Close()

	if err := cmp.Or(scan(log), log.CheckEnd(0)); err != nil {
		return nil, err
	}
	return readAll(t, log), nil
}

// tearAppend crashes during an append to the ring. Each block that the append changes ends up old,
// new or destroyed.
func (m *model) tearAppend() {
	const maxBytes = 2 * blockBytes
	if !m.log.canJournal([]*raft.Log{{Index: m.next, Data: make([]byte, 4*maxBytes)}}) {
		return
	}
	if m.log.epoch == noEpoch {
		m.store(100)
	}
	m.checkpoint() // or one in the background could save the entries that are about to be torn

	journalPath := m.dir.File(journalFileName)
	endPath := m.dir.File(endFileName)
	oldJournal := readFile(m.t, journalPath)
	oldEnd := readFile(m.t, endPath)
	acknowledged := len(m.want)

	m.store(maxBytes)
	must(m.t, m.log.Close())

	journal := readFile(m.t, journalPath)
	for at := 0; at < journalBytes; at += blockBytes {
		block, old := journal[at:at+blockBytes], oldJournal[at:at+blockBytes]
		if !bytes.Equal(block, old) {
			copy(block, [][]byte{old, block, bytes.Repeat([]byte{0xff}, blockBytes)}[m.rng.IntN(3)])
		}
	}
	must(m.t, os.WriteFile(journalPath, journal, 0o600))
	must(m.t, os.WriteFile(endPath, oldEnd, 0o600))

	m.open()
	if last, _ := m.log.LastIndex(); last < m.next-1 {
		m.next = m.want[acknowledged].Index
		m.want = m.want[:acknowledged]
		m.term++ // as after any restart
	}
}
