package powerloss

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/dengine/dengine/internal/files/durable"
)

// These scenarios cut the power while the log's journal is being emptied or started.

// truncation is like conflict, but the former leader is paused rather than restarted, so the entries
// that it has to remove are still in its journal.
func truncation(c *cluster) {
	leader, others := c.roles()
	writers := c.appendUncommitted(leader)
	defer writers.Wait()
	leader.Signal(syscall.SIGSTOP)
	delete(c.started, leader)

	c.kill(others...)
	c.startAndCheck(others...)

	c.started[leader] = true
	c.freezeAt([]string{logWrite, endRewind}[c.rng.IntN(2)], 30, []node{leader}, func() { leader.Signal(syscall.SIGCONT) })
	c.cutAndCheck(leader)
}

// cutDuringStop cuts the power while a node is stopping.
func cutDuringStop(c *cluster) {
	c.startSmallWrites()
	nodes := c.shuffled()
	p := nodes[0]

	delete(c.started, p)
	c.freezeAt(endRewind, 2, []node{p}, func() { p.Signal(syscall.SIGTERM) })
	c.cut(nodes...)

	c.startAndCheck(nodes[:2]...)
	c.startAndCheck(nodes...)
}

// cutDuringUpgrade cuts the power while a node is giving a directory in format 5 its first journal.
func cutDuringUpgrade(c *cluster) {
	c.startSmallWrites()
	nodes := c.shuffled()
	p := nodes[0]
	c.cut(nodes...)

	// A node empties its ring when it starts, and on its own, it has nothing more to append.
	c.start(p)
	c.waitFor(p.Name+" to load its log", func() bool { return strings.Contains(p.RunLog(), "node is up") && c.report(p).Term > 0 })
	delete(c.started, p)
	p.Stop()
	p.SwapData(convertToFormat5)

	c.freezeAt(`^create .*log\.journal`, 30, []node{p}, func() { c.start(p) })
	c.cut(p)

	c.startAndCheck(nodes[:2]...)
	c.startAndCheck(nodes...)
}

// convertToFormat5 removes the ring, which must be empty, from a data directory. It leaves any segments,
// since the log may refer to them.
func convertToFormat5(dir string) error {
	path := filepath.Join(dir, "node.json")
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var file struct{ Data json.RawMessage }
	var compact bytes.Buffer
	if err := errors.Join(json.Unmarshal(text, &file), json.Compact(&compact, file.Data)); err != nil {
		return err
	}

	identity := bytes.Replace(compact.Bytes(), []byte(`"format":7`), []byte(`"format":5`), 1)
	text = fmt.Appendf(nil, `{"crc32c":"%08x","data":%s}`, crc32.Checksum(identity, crc32.MakeTable(crc32.Castagnoli)), identity)
	return errors.Join(durable.WriteFile(path, text, 0o600), os.Remove(filepath.Join(dir, "log.journal")), durable.SyncDir(dir))
}
