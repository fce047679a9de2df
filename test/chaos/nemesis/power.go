package nemesis

import (
	"strings"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
)

// newPowerDisk returns the disk of a node in a cluster whose power can be cut.
func newPowerDisk(t harness.T) harness.Disk { return powerdisk.New(t) }

func diskOf(p *harness.Process) *powerdisk.Disk { return p.Disk.(*powerdisk.Disk) }

// cutPower cuts the power of one node, of two, or of all, at the same moment. Their disks keep what was synced, and a
// random part of the rest. Each node must start again by itself, with all that it has acknowledged.
func cutPower(c *Cluster, r *Random) (string, func()) {
	c.directories.Lock()
	defer c.directories.Unlock()
	sizes := []int{1, 2, len(c.Nodes)}
	victims := c.some(r, sizes[r.deal(len(sizes))])
	for _, p := range victims {
		diskOf(p).Sync() // other faults copy and move directories without an fsync
	}
	time.Sleep(r.between(100*ms, 1000*ms)) // clients write during this pause
	up := c.keepDown(victims...)
	for _, p := range victims {
		loss := powerdisk.RandomLoss(r.Rand)
		p.SwapData(func(string) error {
			diskOf(p).Cut(loss)
			return nil
		})
	}
	return "cut the power of " + strings.Join(names(victims), "+"), up
}
