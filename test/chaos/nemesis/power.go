package nemesis

import (
	"strings"
	"time"

	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/powerdisk"
)

// newPowerDisk creates a disk that supports simulated power cuts.
func newPowerDisk(t harness.T) harness.Disk { return powerdisk.New(t) }

func nodeDisk(p *harness.Process) *powerdisk.Disk { return p.Disk.(*powerdisk.Disk) }

// cutPower cuts power to one, two or all nodes simultaneously. Their disks keep everything that was
// synced and a random subset of the rest. Each node must restart without intervention and still
// have everything it acknowledged.
func cutPower(c *Cluster, r *Random) (string, func()) {
	c.dirMu.Lock()
	defer c.dirMu.Unlock()

	sizes := []int{1, 2, len(c.Nodes)}
	victims := c.pickNodes(r, sizes[r.deal(len(sizes))])
	for _, p := range victims {
		nodeDisk(p).Sync() // other faults copy and move directories without syncing them
	}
	time.Sleep(r.between(100*ms, 1000*ms)) // let clients write some more

	bringUp := c.keepDown(victims...)
	for _, p := range victims {
		loss := powerdisk.RandomLoss(r.Rand)
		p.SwapData(func(string) error {
			nodeDisk(p).Cut(loss)
			return nil
		})
	}
	return "cut the power of " + strings.Join(names(victims), "+"), bringUp
}
