package nemesis

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// kinds are the kinds of files that are damaged in turn.
var kinds = []string{"log", "snapshot", "vote", "identity"}

// startTime is the time limit for a node to reject its data directory, or to serve with it.
const startTime = 30 * time.Second

// corrupt kills a node, damages one of its files, and starts it. The node must either exit with a message that names
// the file, or have all its data. Meanwhile the node is isolated: it forgets the promises that it makes, because
// corrupt restores the original directory in the end.
func corrupt(c *Cluster, r *Random) (string, func()) {
	c.directories.Lock()
	defer c.directories.Unlock()
	p := c.any(r)
	last, committed := c.memory(p)
	up := c.keepDown(p)
	what := ""
	kept := p.Dir + ".kept"
	p.SwapData(func(dir string) (err error) {
		if err = errors.Join(os.Rename(dir, kept), copyDir(kept, dir)); err == nil {
			what, err = damage(dir, kinds[r.deal(len(kinds))], r)
		}
		return err
	})
	joined := c.Net.Isolate(p.Name)
	outcome := "there was no file to damage"
	if what != "" {
		outcome = c.tryDamaged(p, what, min(last, committed)) // a node that lags may know of committed entries that it does not have
	}
	p.SwapData(func(dir string) error { return errors.Join(os.RemoveAll(dir), os.Rename(kept, dir)) })
	joined()
	return fmt.Sprintf("%s: %s: %s", p.Name, what, outcome), up
}

// tryDamaged starts a node with a damaged directory, checks its behaviour, and kills it.
func (c *Cluster) tryDamaged(p *harness.Process, what string, committed uint64) string {
	p.Start()
	defer p.Kill()
	last := uint64(0)
	ended := harness.Within(startTime, func() bool {
		last, _ = c.memory(p)
		return last > 0 || !p.Running()
	})
	log := p.RunLog()
	switch {
	case panicked(log):
		c.find("%s: %s: it panicked: %s", p.Name, what, lastLine(log))
		return "it panicked"
	case last > 0:
		if last < committed {
			c.find("%s: %s: it started with entries up to %d, but %d were committed", p.Name, what, last, committed)
		}
		return "it started"
	case ended && p.Wait() < 0:
		return "it was killed by another fault"
	case ended && !strings.Contains(log, p.Dir):
		c.find("%s: %s: it refused to start and named no file: %s", p.Name, what, lastLine(log))
	case !ended && !c.isFaulty(p):
		c.find("%s: %s: it neither started nor exited within %v", p.Name, what, startTime)
	}
	return "it refused to start"
}

// memory returns the last index in a node's log or snapshot, and the last index that the node knows to be committed.
// Both are 0 if the node does not respond.
func (c *Cluster) memory(p *harness.Process) (last, committed uint64) {
	var s struct {
		Commit   uint64
		Log      struct{ Last uint64 }
		Snapshot struct{ Index uint64 }
	}
	if c.Ask(p, "/status", askTime, &s) != nil {
		return 0, 0
	}
	return max(s.Log.Last, s.Snapshot.Index), s.Commit
}

// Log messages of a node about its data directory.
const (
	logKnown     = "all members have seen this incarnation"
	logOlder     = "the data directory is an older copy"
	logRemoved   = "it was removed from the cluster"
	logNoMembers = "no known peers" // by raft, if the log is empty
)

// oldCopy replaces a data directory by a copy from before the node's last run. The node has forgotten what it
// acknowledged in that run, and must not take part. In the end, it gets its newest directory back. Nodes promise to
// detect this only if all others know of the last run. Otherwise, oldCopy does nothing.
func oldCopy(c *Cluster, r *Random) (string, func()) {
	c.directories.Lock()
	defer c.directories.Unlock()
	p := c.any(r)
	up := c.keepDown(p)
	old, kept := p.Dir+".old", p.Dir+".kept"
	p.SwapData(func(dir string) error { return copyDir(dir, old) })
	defer os.RemoveAll(old) // in case it was not used
	p.Start()
	known := harness.Within(settleTime, func() bool { return strings.Contains(p.RunLog(), logKnown) })
	time.Sleep(r.between(200*ms, 1000*ms)) // time in which the node acknowledges something
	p.Kill()
	if !known {
		return p.Name + " keeps its directory, because some nodes do not know of its last run", up
	}
	p.SwapData(func(dir string) error { return move(dir, kept, old, dir) })
	p.Start()
	noticed := harness.Within(startTime, func() bool { return !p.Running() })
	killed := noticed && p.Wait() < 0
	p.Kill()
	// If another fault has removed the member, the others refuse it for that reason first.
	log := p.RunLog()
	wasRefused := strings.Contains(log, logOlder) || strings.Contains(log, logRemoved)
	// A copy with an empty log knows no member that it could call, so it is not told. The members
	// refuse it when they call, and it must never have followed a leader.
	stayedOut := strings.Contains(log, logNoMembers) && !strings.Contains(log, `"leader":"n`)
	if !killed && !wasRefused && !stayedOut && !c.isFaulty(p) {
		c.find("%s took part with an older copy of its directory, or did not log that it is older: %s", p.Name, lastLine(log))
	}
	p.SwapData(func(dir string) error { return move(dir, old, kept, dir) })
	return "replaced the directory of " + p.Name + " by an older copy", up
}

// move renames directories. names are from, to, from, to and so on.
func move(names ...string) error {
	for i := 0; i+1 < len(names); i += 2 {
		if err := os.Rename(names[i], names[i+1]); err != nil {
			return err
		}
	}
	return nil
}

// copyDir copies a data directory. Empty blocks of files remain holes, because most of a log is empty. Sockets are not
// copied.
func copyDir(from, to string) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		switch {
		case e.IsDir():
			return os.MkdirAll(filepath.Join(to, name), 0o755)
		case e.Type()&fs.ModeSocket != 0:
			return nil
		}
		return copyFile(path, filepath.Join(to, name))
	})
}

// block is the size in which files are copied.
const block = 64 << 10

func copyFile(from, to string) (err error) {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	buf, empty, size := make([]byte, block), make([]byte, block), int64(0)
	for {
		n, err := io.ReadFull(in, buf)
		if !bytes.Equal(buf[:n], empty[:n]) {
			if _, err := out.WriteAt(buf[:n], size); err != nil {
				return err
			}
		}
		size += int64(n)
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return out.Truncate(size)
		}
		if err != nil {
			return err
		}
	}
}

// files returns the files of a data directory that hold the given kind of data: all files of the log, and those of the
// newest snapshot.
func files(dir, what string) ([]string, error) {
	patterns := map[string][]string{
		"log":      {"raft.db", "wal/*.wal", "log.end"},
		"vote":     {"votes", "wal/meta.json"},
		"snapshot": {"snapshots/*/state.bin", "snapshots/*/meta.json"},
		"identity": {"node.json", "starts.json"},
	}[what]
	var out []string
	for _, p := range patterns {
		found, err := filepath.Glob(filepath.Join(dir, p))
		if err != nil {
			return nil, err
		}
		if what == "snapshot" && len(found) > 0 {
			found = found[len(found)-1:]
		}
		out = append(out, found...)
	}
	return out, nil
}

// damage truncates a file of the kind, or flips one of its bits, and returns a description, or "" if there is no such
// file.
func damage(dir, kind string, r *Random) (string, error) {
	found, err := files(dir, kind)
	if err != nil || len(found) == 0 {
		return "", err
	}
	file := found[r.IntN(len(found))]
	b, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	name, err := filepath.Rel(dir, file)
	if err != nil {
		return "", err
	}
	held := len(bytes.TrimRight(b, "\x00")) // the rest of the file is unwritten
	if held == 0 {
		return "", nil
	}
	if r.IntN(2) == 0 {
		sizes := []int{0, held / 2, held - 1, max(0, held-4096)}
		size := sizes[r.IntN(len(sizes))]
		return fmt.Sprintf("%s truncated to %d of %d bytes", name, size, len(b)), os.Truncate(file, int64(size))
	}
	bit := r.IntN(8 * held)
	b[bit/8] ^= 1 << (bit % 8)
	f, err := os.OpenFile(file, os.O_WRONLY, 0)
	if err != nil {
		return "", err
	}
	_, err = f.WriteAt(b[bit/8:bit/8+1], int64(bit/8))
	return fmt.Sprintf("%s with bit %d flipped at %d of %d bytes", name, bit%8, bit/8, held), errors.Join(err, f.Close())
}
