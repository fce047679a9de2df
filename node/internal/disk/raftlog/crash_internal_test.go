package raftlog

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/disk/datadir"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
	"github.com/hashicorp/raft"
)

var crashRounds = flag.Int("crashes", 6, "number of crashes at each kind of disk operation in TestLogSurvivesCrashes")

// crashPoints match the disk operations at or shortly after which the log crashes.
var crashPoints = map[string]string{
	"segment creation": `^create .*log\.segments/`,
	"segment name":     `^fsync .*log\.segments$`,
	"segment write":    `^write .*log\.segments/`,
	"segment sync":     `^fsync .*log\.segments/`,
	"segment removal":  `^remove .*log\.segments/`,
	"segment punch":    `^punch .*log\.segments/`,
	"ring":             `^write .*log\.journal`,
	"transaction":      `^fsync .*raft\.db`,
	"truncation":       `^fsync .*log\.end`,
}

// Wherever the power fails, the process is killed or a segment's fsync fails, the log must open, and hold
// what was stored and not deleted. That includes whatever an earlier start has found in it.
func TestLogSurvivesCrashes(t *testing.T) {
	t.Parallel()
	powerdisk.SkipWithoutFUSE(t)
	for name, pattern := range crashPoints {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			seed := rand.Uint64()
			t.Log("seed", seed)
			c := &crasher{t: t, rng: rand.New(rand.NewPCG(seed, 0)), disk: powerdisk.New(t), next: 1}
			c.run(func() bool { return len(c.atLeast) > 0 })

			for range *crashRounds {
				c.disk.FreezeAt(pattern, c.rng.IntN(4))
				c.run(c.disk.Frozen)
				c.crash()
			}

			c.disk.Thaw()
			c.run(func() bool {
				if !c.mayFail {
					c.disk.FailSync(`log\.segments/`, c.rng.IntN(4))
					c.mayFail = true
				}
				return false
			})
			c.mayFail = false

			c.run(func() bool { return true })
			c.disk.Cut(powerdisk.Loss{})
			c.run(func() bool { return true })
		})
	}
}

// A crashEntry determines an entry's data.
type crashEntry struct {
	Index, Term uint64
	Bytes       int
}

func (e crashEntry) data() []byte {
	return bytes.Repeat(fmt.Appendf(nil, "%07d %07d ", e.Index, e.Term), e.Bytes/16+1)[:e.Bytes]
}

// A crashOp is a request to the child process.
type crashOp struct {
	Name     string
	Entries  []crashEntry
	From, To uint64
}

// A crasher runs a log in a child process, because bbolt maps its file, and kills it.
type crasher struct {
	t       *testing.T
	rng     *rand.Rand
	disk    *powerdisk.Disk
	mayFail bool // whether an fsync is going to fail

	// The log must be a part of atMost that includes atLeast. They differ while an operation is in doubt.
	atLeast, atMost []crashEntry
	next, term      uint64
}

// crash cuts the power, or else leaves the unsynced changes for the next cut.
func (c *crasher) crash() {
	switch c.rng.IntN(5) {
	case 0:
		c.disk.Thaw()
	case 1:
		c.disk.Cut(powerdisk.Loss{})
	default:
		c.disk.Cut(powerdisk.RandomLoss(c.rng))
	}
}

// run opens the log and checks it, sends it random operations until done returns true or one is
// interrupted, and kills it.
func (c *crasher) run(done func() bool) {
	self, err := os.Executable()
	must(c.t, err)
	var stderr bytes.Buffer
	cmd := exec.Command(self, CrashChildArg, filepath.Join(c.disk.Path(), "data"))
	cmd.Stderr = &stderr
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	must(c.t, errors.Join(err1, err2, cmd.Start()))

	finished := make(chan struct{})
	defer close(finished)
	go func() {
		for deadline := time.Now().Add(3 * harness.WaitTimeout); !c.disk.Frozen() && time.Now().Before(deadline); {
			select {
			case <-finished:
				return
			case <-time.After(time.Millisecond):
			}
		}
		_ = cmd.Process.Kill() // it may have exited
	}()

	err = c.drive(json.NewEncoder(in), json.NewDecoder(out), done)
	_ = cmd.Process.Kill()
	_ = cmd.Wait()

	// A signal makes a write to a frozen disk fail.
	interrupted := c.disk.Frozen() || c.mayFail && bytes.Contains(stderr.Bytes(), []byte("input/output error"))
	isIO := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.EPIPE)
	if err != nil && (!interrupted || !isIO) || bytes.Contains(stderr.Bytes(), []byte(datadir.ErrDamaged.Error())) {
		c.t.Fatalf("%v; the child wrote %q", err, &stderr)
	}
}

func (c *crasher) drive(in *json.Encoder, out *json.Decoder, done func() bool) error {
	var found []crashEntry
	if err := out.Decode(&found); err != nil {
		return err
	}
	if !isPart(found, c.atMost) || !isPart(c.atLeast, found) {
		return fmt.Errorf("the log holds %v, want at least %v and at most %v", found, c.atLeast, c.atMost)
	}
	c.atLeast, c.atMost = found, found
	c.term++

	for n := 0; !done(); n++ {
		op, after := crashOp{Name: "start"}, c.atLeast
		if n == 0 && c.rng.IntN(2) == 0 {
			op.Name = "release" // as on a full disk
			n--
		} else if n > 0 {
			op, after = c.pick()
		}

		if len(after) < len(c.atLeast) {
			c.atLeast = after
		} else {
			c.atMost = after
		}
		if err := cmp.Or(in.Encode(op), out.Decode(new(bool))); err != nil {
			return err
		}
		c.atLeast, c.atMost = after, after
	}
	return nil
}

// pick returns a random operation and the log that results from it.
func (c *crasher) pick() (crashOp, []crashEntry) {
	log := c.atLeast
	if len(log) > 0 {
		c.next = log[len(log)-1].Index + 1
	}

	switch n := c.rng.IntN(16); {
	case n == 0:
		return crashOp{Name: "checkpoint"}, log
	case n <= 2:
		return crashOp{Name: "release"}, log
	case n <= 4 && len(log) > 1:
		keep := 1 + c.rng.IntN(len(log)-1)
		return crashOp{Name: "delete", From: log[0].Index, To: log[keep-1].Index}, log[keep:]
	case n == 5 && len(log) > 0:
		keep := max(0, len(log)-1-c.rng.IntN(6))
		c.term++
		return crashOp{Name: "delete", From: log[keep].Index, To: c.next - 1}, log[:keep]
	}

	op := crashOp{Name: "append"}
	sizes := [][]int{{0, 100, 2000}, {100, 2000, 40 << 10, 200 << 10}, {40 << 10}, {maxRowDataBytes}}[c.rng.IntN(4)]
	count := 1 + c.rng.IntN(3)
	if sizes[0] == maxRowDataBytes { // a segment's record without any reference
		count = maxRingRecordBytes / maxRowDataBytes
	}
	for i := range uint64(count) {
		op.Entries = append(op.Entries, crashEntry{c.next + i, c.term, sizes[c.rng.IntN(len(sizes))]})
	}
	return op, slices.Concat(log, op.Entries)
}

// isPart reports whether part is a consecutive part of whole.
func isPart(part, whole []crashEntry) bool {
	if len(part) == 0 {
		return true
	}
	i := slices.Index(whole, part[0])
	return i >= 0 && slices.Equal(part, whole[i:min(len(whole), i+len(part))])
}

// CrashChildArg makes the test binary call RunCrashChild.
const CrashChildArg = "crash-child"

// RunCrashChild opens the log at path, prints its entries, and carries out the operations that it reads.
func RunCrashChild(path string) {
	check := func(err error) {
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	dir, err := datadir.Open(path, "n1")
	check(err)
	log, err := Open(dir, Options{})
	check(err)
	log.maxSegmentBytes = testSegmentBytes
	check(dir.Update(func(i *datadir.Identity) { i.Joined = true }))

	var found []crashEntry
	snapshotIndex := uint64(math.MaxUint64) // only a snapshot empties a log
	check(log.Scan(func(index uint64, entry *raft.Log, damage error) error {
		e := crashEntry{index, entry.Term, len(entry.Data)}
		if damage == nil && !bytes.Equal(entry.Data, e.data()) {
			damage = errors.New("wrong data")
		}
		if damage != nil {
			return log.Damaged(index, damage)
		}
		found, snapshotIndex = append(found, e), 0
		return nil
	}))
	check(log.CheckEnd(snapshotIndex))
	check(log.CatchUpEnd())

	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	check(out.Encode(found))
	for {
		var op crashOp
		check(in.Decode(&op))
		check(op.apply(log))
		check(out.Encode(true))
	}
}

func (op crashOp) apply(log *Log) error {
	switch op.Name {
	case "start":
		return log.StartJournal(0)
	case "checkpoint":
		return log.transact(opCheckpoint, log.checkpoint)
	case "release":
		return log.ReleaseSpace()
	case "delete":
		return log.DeleteRange(op.From, op.To)
	}

	var logs []*raft.Log
	for _, e := range op.Entries {
		logs = append(logs, &raft.Log{Index: e.Index, Term: e.Term, Data: e.data()})
	}
	return log.StoreLogs(logs)
}
