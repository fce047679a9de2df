package nemesis

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
)

// Most faults are healed after a set time, and the cluster only has to recover afterwards. The
// sustained faults in this file slow down every node, and stay active until the cluster has shown
// that it can still accept writes.

const (
	// slowWrites is the number of consecutive writes that a slow cluster must acknowledge.
	slowWrites = 3

	// slowWriteTimeout is the time allowed for each write to a slow cluster; see waitForWrite.
	slowWriteTimeout = 30 * time.Second
)

// sustained turns slowDown into a sustained fault. It sometimes also restarts the leader or all
// nodes, since elections and new connections are hit hardest by slowness.
func sustained(slowDown func(*Cluster, *Random) (string, func())) func(*Cluster, *Random) (string, func()) {
	return func(c *Cluster, r *Random) (string, func()) {
		leader := c.leader(r)
		desc, speedUp := slowDown(c, r)

		switch r.deal(3) {
		case 1:
			desc += ", and restarted the leader " + leader.Name
			c.keepDown(leader)()
		case 2:
			desc += ", and restarted all nodes"
			c.keepDown(c.members()...)()
		}

		return desc, func() {
			defer speedUp()
			for range slowWrites {
				if !c.waitForWrite(slowWriteTimeout) {
					c.addFinding("no write was acknowledged for %v, although all nodes were running: %s", slowWriteTimeout, desc)
					return
				}
			}
		}
	}
}

// waitForWrite reports whether a write through the balancer is acknowledged within timeout. The
// timer keeps resetting while any non-sustained fault is active, since that could leave the cluster
// without a majority.
func (c *Cluster) waitForWrite(timeout time.Duration) bool {
	start := time.Now()
	for {
		resp := c.idempotentWrite(fmt.Sprint("slow-", time.Now().UnixNano()))
		expired := min(time.Since(start), c.timeSinceDisruption()) > timeout
		if expired || resp.Status == http.StatusOK {
			return !expired
		}
		time.Sleep(100 * ms) // avoid spinning on immediate errors
	}
}

// slowDisks delays every log write on every node.
func slowDisks(c *Cluster, r *Random) (string, func()) {
	spec := fmt.Sprintf("slow %v", r.between(300*ms, 2000*ms).Round(ms))
	var heals []func()
	for _, p := range c.members() {
		heals = append(heals, p.InjectFault(spec))
	}
	return "disks of all nodes: " + spec, func() { healAll(heals) }
}

// slowLinks delays all connections, including the balancer's. Relays delay chunks sequentially, so
// a round trip takes two to four times the delay.
func slowLinks(c *Cluster, r *Random) (string, func()) {
	delay := r.between(100*ms, 150*ms).Round(ms)
	var all []relay.Link
	for _, p := range c.members() {
		all = append(all, c.Net.NodeLinks(p.Name)...)
	}
	return fmt.Sprintf("delayed all links by %v", delay), c.Net.Slow(delay, all...)
}

// cpuPeriod is the throttling period used by slowCPUs. It matches the period used by cgroups.
const cpuPeriod = 100 * ms

// slowCPUs simulates a container CPU limit by suspending all nodes for most of each cpuPeriod.
func slowCPUs(c *Cluster, r *Random) (string, func()) {
	quota := r.between(5*ms, 20*ms).Round(ms)
	healed := make(chan struct{})
	var throttling sync.WaitGroup
	throttling.Go(func() {
		for {
			c.signalUnpaused(syscall.SIGSTOP)
			time.Sleep(cpuPeriod - quota)
			c.signalUnpaused(syscall.SIGCONT)
			select {
			case <-healed:
				return
			case <-time.After(quota):
			}
		}
	})

	return fmt.Sprintf("let all nodes run for %v of each %v", quota, cpuPeriod), func() {
		close(healed)
		throttling.Wait()
	}
}

// signalUnpaused sends s to every node and guest that has not been suspended by another fault.
func (c *Cluster) signalUnpaused(s syscall.Signal) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range slices.Concat(c.Nodes, c.Guests) {
		if c.paused[p] == 0 {
			p.Signal(s)
		}
	}
}
