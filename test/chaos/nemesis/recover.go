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
// The old members learn of the new cluster only from the recovered node, so other faults wait until each of them has
// been fenced once. From then on, no write may be lost. Every other time, the recovered node is then killed, and the
// old members restart without it.
func recoverOne(c *Cluster, r *Random) (string, func()) {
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
		report, err := c.RoleWithin(newest, askTime)
		return err == nil && report.Primary
	})
	if !leads {
		c.find("%s was recovered and does not lead a cluster of one", newest.Name)
	}
	stayDown()
	c.awaitFences(others)
	what := fmt.Sprintf("recovered %s, and started %s with their old data", newest.Name, strings.Join(names(others), "+"))
	comeBack := func() {}
	if r.deal(2) == 0 {
		what += ", and again while " + newest.Name + " was down"
		comeBack = c.keepDown(newest)
		c.keepDown(others...)()
		c.awaitFences(others)
	}
	return what, func() {
		comeBack()
		up := c.keepDown(others...)
		for _, p := range others {
			p.SwapData(emptied)
		}
		up()
	}
}

// awaitFences waits until the old members report that their cluster has a successor, and records a finding otherwise.
func (c *Cluster) awaitFences(old []*harness.Process) {
	for _, p := range old {
		isFenced := harness.Within(settleTime, func() bool {
			report, err := c.RoleWithin(p, askTime)
			return err == nil && report.SucceededBy != ""
		})
		if !isFenced {
			c.find("%s runs with its data from before a recovery, and is not fenced after %v", p.Name, settleTime)
		}
	}
}
