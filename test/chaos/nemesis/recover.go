package nemesis

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/dengine/dengine/test/harness"
)

// lastEntryPattern matches the line in which "dengine-node recover" describes a stopped member's
// log.
var lastEntryPattern = regexp.MustCompile(`The last log entry has term (\d+) and index (\d+)`)

// recoverOne kills all nodes and recovers the one with the newest log as a new single-node cluster.
// While that cluster accepts writes, the others restart with their old data, as they would under
// systemd. They must not re-form the old cluster. When the fault is healed, they join the new
// cluster with empty directories.
//
// The old members can only learn about the new cluster from the recovered node, so other faults are
// held off until each has been fenced once. After that, no write may be lost. Half the time, we
// then kill the recovered node and restart the old members without it.
func recoverOne(c *Cluster, r *Random) (string, func()) {
	nodes := c.members()
	releaseAll := c.keepDown(nodes...)

	newest, term, index := nodes[0], uint64(0), uint64(0)
	for _, p := range nodes {
		out, _ := p.Command("recover") // fails without --yes, but still describes the log
		found := lastEntryPattern.FindStringSubmatch(out)
		if found == nil {
			c.addFinding("dengine-node recover did not print the last log entry of %s: %s", p.Name, lastLine(out))
			continue
		}
		t, _ := strconv.ParseUint(found[1], 10, 64) // the pattern only matches digits
		i, _ := strconv.ParseUint(found[2], 10, 64)
		if t > term || t == term && i > index {
			newest, term, index = p, t, i
		}
	}

	others := c.members(newest)
	releaseOthers := c.blockStart(others...)
	if out, err := newest.Command("recover", "--yes"); err != nil {
		c.addFinding("%s could not be recovered: %v: %s", newest.Name, err, lastLine(out))
	}
	releaseAll()

	isLeader := harness.Within(settleTimeout, func() bool {
		report, err := c.RoleWithin(newest, requestTimeout)
		return err == nil && report.Primary
	})
	if !isLeader {
		c.addFinding("%s did not become the leader after being recovered", newest.Name)
	}

	releaseOthers()
	c.waitUntilFenced(others)
	desc := fmt.Sprintf("recovered %s, and started %s with their old data", newest.Name, strings.Join(names(others), "+"))

	restartRecovered := func() {}
	if r.deal(2) == 0 {
		desc += ", and again while " + newest.Name + " was down"
		restartRecovered = c.keepDown(newest)
		c.keepDown(others...)()
		c.waitUntilFenced(others)
	}

	return desc, func() {
		restartRecovered()
		bringUp := c.keepDown(others...)
		for _, p := range others {
			p.SwapData(emptyDir)
		}
		bringUp()
	}
}

// waitUntilFenced waits for each old member to report that its cluster has a successor. It records
// a finding for any that does not.
func (c *Cluster) waitUntilFenced(old []*harness.Process) {
	for _, p := range old {
		fenced := harness.Within(settleTimeout, func() bool {
			report, err := c.RoleWithin(p, requestTimeout)
			return err == nil && report.SucceededBy != ""
		})
		if !fenced {
			c.addFinding("%s is running with pre-recovery data but is not fenced after %v", p.Name, settleTimeout)
		}
	}
}
