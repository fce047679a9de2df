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

// fileKinds lists the kinds of files that the corrupt fault cycles through.
var fileKinds = []string{"log", "snapshot", "vote", "identity"}

// startTimeout is how long a node has to either start serving or reject its data directory.
const startTimeout = 30 * time.Second

// corrupt kills a node, corrupts one of its files and restarts it. The node must either come up
// with all its data or exit with an error that identifies the file.
//
// The node is isolated in the meantime, because restoring its original directory afterwards would
// make it forget anything it had promised its peers.
func corrupt(c *Cluster, r *Random) (string, func()) {
	c.dirMu.Lock()
	defer c.dirMu.Unlock()

	p := c.randomMember(r)
	last, committed := c.logIndexes(p)
	bringUp := c.keepDown(p)

	desc := ""
	saved := p.Dir + ".kept"
	p.SwapData(func(dir string) (err error) {
		if err = errors.Join(os.Rename(dir, saved), copyDir(saved, dir)); err != nil {
			return err
		}
		desc, err = corruptFile(dir, fileKinds[r.deal(len(fileKinds))], r)
		return err
	})

	reconnect := c.Net.Isolate(p.Name)
	outcome := "there was no file to corrupt"
	if desc != "" {
		// A lagging node's commit index can be ahead of its log.
		outcome = c.checkCorruptStart(p, desc, min(last, committed))
	}

	p.SwapData(func(dir string) error { return errors.Join(os.RemoveAll(dir), os.Rename(saved, dir)) })
	reconnect()
	return fmt.Sprintf("%s: %s: %s", p.Name, desc, outcome), bringUp
}

// checkCorruptStart starts a node whose directory is corrupt, checks how it reacts and kills it. It
// returns a description of the outcome.
func (c *Cluster) checkCorruptStart(p *harness.Process, desc string, committed uint64) string {
	p.Start()
	defer p.Kill()

	last := uint64(0)
	done := harness.Within(startTimeout, func() bool {
		last, _ = c.logIndexes(p)
		return last > 0 || !p.Running()
	})

	log := p.RunLog()
	switch {
	case panicked(log):
		c.addFinding("%s: %s: it panicked: %s", p.Name, desc, lastLine(log))
		return "it panicked"
	case last > 0:
		if last < committed {
			c.addFinding("%s: %s: it started with entries up to %d, but %d were committed", p.Name, desc, last, committed)
		}
		return "it started"
	case done && p.Wait() < 0:
		return "it was killed by another fault"
	case done && !strings.Contains(log, p.Dir):
		c.addFinding("%s: %s: it refused to start and named no file: %s", p.Name, desc, lastLine(log))
	case !done && !c.isFaulty(p):
		c.addFinding("%s: %s: it neither started nor exited within %v", p.Name, desc, startTimeout)
	}
	return "it refused to start"
}

// logIndexes returns the last index in p's log or snapshot, and p's commit index. Both are 0 if p
// does not respond.
func (c *Cluster) logIndexes(p *harness.Process) (last, committed uint64) {
	var s struct {
		Commit   uint64
		Log      struct{ Last uint64 }
		Snapshot struct{ Index uint64 }
	}
	if c.GetJSON(p, "/status", requestTimeout, &s) != nil {
		return 0, 0
	}
	return max(s.Log.Last, s.Snapshot.Index), s.Commit
}

// Messages that a node logs about its data directory.
const (
	logIncarnationKnown = "all members have seen this incarnation"
	logOlderCopy        = "the data directory is an older copy"
	logRemoved          = "it was removed from the cluster"
	logNoMembers        = "no known peers" // logged by the raft library when its log is empty
	logNoKey            = "has not received the cluster key"
)

// oldCopy rolls a node's data directory back to a copy taken before its last run. Having forgotten
// what it acknowledged during that run, the node must not participate in the cluster. Its current
// directory is restored afterwards.
//
// A rollback is only guaranteed to be detected if all other members know about the last run, so
// oldCopy skips it if they do not.
func oldCopy(c *Cluster, r *Random) (string, func()) {
	c.dirMu.Lock()
	defer c.dirMu.Unlock()

	p := c.randomMember(r)
	bringUp := c.keepDown(p)
	old, saved := p.Dir+".old", p.Dir+".kept"
	p.SwapData(func(dir string) error { return copyDir(dir, old) })
	defer os.RemoveAll(old)

	p.Start()
	known := harness.Within(settleTimeout, func() bool { return strings.Contains(p.RunLog(), logIncarnationKnown) })
	time.Sleep(r.between(200*ms, 1000*ms)) // let the node acknowledge some entries
	p.Kill()
	if !known {
		return p.Name + " keeps its directory, because some nodes do not know of its last run", bringUp
	}

	p.SwapData(func(dir string) error { return renameAll(dir, saved, old, dir) })
	p.Start()
	exited := harness.Within(startTimeout, func() bool { return !p.Running() })
	killed := exited && p.Wait() < 0
	p.Kill()

	// If another fault has removed this member, its peers reject it for that reason instead.
	log := p.RunLog()
	rejected := strings.Contains(log, logOlderCopy) || strings.Contains(log, logRemoved)
	// A copy with an empty log has no peers to contact, so it never learns that it is outdated. The
	// members reject it when they connect to it, so just check that it never followed a leader.
	// The same goes for a copy from before the node joined, which the leader refuses to admit again.
	isEmpty := strings.Contains(log, logNoMembers) || strings.Contains(log, logNoKey)
	stayedOut := isEmpty && !strings.Contains(log, `"leader":"n`)
	if !killed && !rejected && !stayedOut && !c.isFaulty(p) {
		c.addFinding("%s participated with an outdated data directory, or did not log that it was outdated: %s", p.Name, lastLine(log))
	}

	p.SwapData(func(dir string) error { return renameAll(dir, old, saved, dir) })
	return "replaced the directory of " + p.Name + " with an older copy", bringUp
}

// renameAll performs a sequence of renames, given as alternating old and new paths.
func renameAll(names ...string) error {
	for i := 0; i+1 < len(names); i += 2 {
		if err := os.Rename(names[i], names[i+1]); err != nil {
			return err
		}
	}
	return nil
}

// copyDir copies a data directory, skipping sockets. The copies are sparse because log files are
// mostly zeros.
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

// blockSize is the granularity at which copyFile detects holes.
const blockSize = 64 << 10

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

	buf, zeros, size := make([]byte, blockSize), make([]byte, blockSize), int64(0)
	for {
		n, err := io.ReadFull(in, buf)
		if !bytes.Equal(buf[:n], zeros[:n]) {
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

// filesOfKind returns the files in a data directory that store the given kind of data. Of
// snapshots and segments, only the newest is included.
func filesOfKind(dir, kind string) ([]string, error) {
	patterns := map[string][]string{
		"log":      {"raft.db", "log.journal", "log.end", "log.segments/*"},
		"vote":     {"votes"},
		"snapshot": {"snapshots/*/state.bin", "snapshots/*/meta.json"},
		"identity": {"node.json", "starts.json"},
	}[kind]

	var out []string
	for _, p := range patterns {
		found, err := filepath.Glob(filepath.Join(dir, p))
		if err != nil {
			return nil, err
		}
		if len(found) > 0 {
			found = found[len(found)-1:]
		}
		out = append(out, found...)
	}
	return out, nil
}

// corruptFile truncates a random file of the given kind or flips one of its bits. It returns a
// description of the change, or "" if there is no suitable file.
func corruptFile(dir, kind string, r *Random) (string, error) {
	found, err := filesOfKind(dir, kind)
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

	used := len(bytes.TrimRight(b, "\x00")) // ignore the unwritten tail of the file
	if used == 0 {
		return "", nil
	}

	if r.IntN(2) == 0 {
		sizes := []int{0, used / 2, used - 1, max(0, used-4096)}
		size := sizes[r.IntN(len(sizes))]
		return fmt.Sprintf("%s truncated to %d of %d bytes", name, size, len(b)), os.Truncate(file, int64(size))
	}

	bit := r.IntN(8 * used)
	for name == "log.journal" && b[bit/8] == 0 { // most of a journal is padding, which is never read
		bit = r.IntN(8 * used)
	}
	b[bit/8] ^= 1 << (bit % 8)
	f, err := os.OpenFile(file, os.O_WRONLY, 0)
	if err != nil {
		return "", err
	}
	_, err = f.WriteAt(b[bit/8:bit/8+1], int64(bit/8))
	return fmt.Sprintf("%s with bit %d flipped at %d of %d bytes", name, bit%8, bit/8, used), errors.Join(err, f.Close())
}
