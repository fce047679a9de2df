package raftlog

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/disk/datadir"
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
}

// Through any history of writes, crashes and restarts, the log must hold exactly what was stored and
// not deleted. Only an append that was torn by a crash may go either way.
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
				m.installSnapshot, m.crash, m.crash, m.tearAppend, m.tearAppend, m.stop,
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

func (m *model) check() {
	got := readAll(m.t, m.log)
	equal := func(a, b *raft.Log) bool {
		return a.Index == b.Index && a.Term == b.Term && a.Type == b.Type && a.AppendedAt.Equal(b.AppendedAt) &&
			bytes.Equal(a.Data, b.Data) && bytes.Equal(a.Extensions, b.Extensions)
	}
	if !slices.EqualFunc(got, m.want, equal) {
		m.t.Fatalf("the log has %d entries that differ from the model's %d", len(got), len(m.want))
	}
	if end, _ := m.log.End(); len(got) > 0 && end > m.next-1 {
		m.t.Fatalf("the end marker is at entry %d, but the log ends at entry %d", end, m.next-1)
	}
}

// open opens the log. As on a full disk, it sometimes goes without the journal.
func (m *model) open() {
	var err error
	m.log, err = Open(m.dir)
	must(m.t, err)
	if m.rng.IntN(6) > 0 {
		must(m.t, m.log.StartJournal())
	}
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
	if _, after := m.log.tail.peek(); after/JournalBytes > before/JournalBytes {
		m.wraps++
	}
	m.want = append(m.want, logs...)
}

func (m *model) append() { m.store([]int{2, 100, 2 * blockBytes, maxRecordBytes}[m.rng.IntN(4)]) }

// fillRing appends about as much as the journal holds, and then crashes half of the time.
func (m *model) fillRing() {
	m.compact()
	for range 20 + m.rng.IntN(12) {
		m.store(maxRecordBytes / 3)
	}
	if m.rng.IntN(2) == 0 {
		m.crash()
	}
}

func (m *model) checkpoint() { must(m.t, m.log.Checkpoint()) }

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
	keep := max(0, len(m.want)-1-m.rng.IntN(6))
	must(m.t, m.log.DeleteRange(m.want[keep].Index, m.next-1))
	m.next = m.want[keep].Index
	m.want = m.want[:keep]
	m.term++

	if m.rng.IntN(2) == 0 {
		m.crash()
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
}

func (m *model) crash() {
	must(m.t, m.log.Close())
	m.open()
}

// stop also deletes the journal, since older versions do not read it.
func (m *model) stop() {
	must(m.t, m.log.StopJournal())
	must(m.t, m.log.Close())
	if m.dir.Identity().Journaled() {
		m.t.Fatal("the directory still has the journal's format after a clean stop")
	}
	must(m.t, os.RemoveAll(m.dir.File(journalFileName)))
	m.open()
}

// tearAppend crashes during an append to the journal. Each block that the append changes ends up old,
// new or destroyed.
func (m *model) tearAppend() {
	const maxBytes = 2 * blockBytes
	if !m.log.CanJournal([]*raft.Log{{Index: m.next, Data: make([]byte, 4*maxBytes)}}) {
		return
	}
	journalPath := m.dir.File(journalFileName)
	endPath := m.dir.File(endFileName)
	oldJournal := readFile(m.t, journalPath)
	oldEnd := readFile(m.t, endPath)
	acknowledged := len(m.want)

	m.store(maxBytes)
	must(m.t, m.log.Close())

	journal := readFile(m.t, journalPath)
	for at := 0; at < JournalBytes; at += blockBytes {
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
	}
}
