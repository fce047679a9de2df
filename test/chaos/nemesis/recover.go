package nemesis

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/dengine/dengine/test/harness"
)

// lastEntry matches the description of a stopped member's log by "dengine-node recover".
var lastEntry = regexp.MustCompile(`The last log entry has term (\d+) and index (\d+)`)

// recoverOne kills all nodes, and recovers the one with the newest log as a new cluster of one node. The others start
// again with their old data, as systemd would start them, while the new cluster accepts writes. They must not form the
// old cluster again. In the end, they join the new cluster with empty directories.
//
// The old members learn of the new cluster only from the recovered node. If a second fault takes that node away, they
// continue the old cluster, as docs/operations.md warns. So random rounds do not pair this fault with another.
func recoverOne(c *Cluster, _ *Random) (string, func()) {
	nodes := c.members()
	everyNode := c.keepDown(nodes...)
	newest, term, index := nodes[0], uint64(0), uint64(0)
	for _, p := range nodes {
		out, _ := p.Command("recover") // the command fails without --yes, but describes the log
		found := lastEntry.FindStringSubmatch(out)
		if found == nil {
			c.find("dengine-node recover does not name the last entry of %s: %s", p.Name, lastLine(out))
			continue
		}
		t, _ := strconv.ParseUint(found[1], 10, 64) // the expression matches only digits
		i, _ := strconv.ParseUint(found[2], 10, 64)
		if t > term || t == term && i > index {
			newest, term, index = p, t, i
		}
	}
	others := c.members(newest)
	stayDown := c.hold(others...)
	if out, err := newest.Command("recover", "--yes"); err != nil {
		c.find("%s could not be recovered: %v: %s", newest.Name, err, lastLine(out))
	}
	everyNode()
	leads := harness.Within(settleTime, func() bool {
		r, err := c.RoleWithin(newest, askTime)
		return err == nil && r.Primary
	})
	if !leads {
		c.find("%s was recovered and does not lead a cluster of one", newest.Name)
	}
	stayDown()
	return fmt.Sprintf("recovered %s, and started %s with their old data", newest.Name, strings.Join(names(others), "+")), func() {
		up := c.keepDown(others...)
		for _, p := range others {
			p.SwapData(emptied)
		}
		up()
	}
}
