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

// Most faults end by themselves, and the cluster only has to recover afterwards. The faults in this file make all
// nodes slow, and last until the cluster has shown that it takes writes nevertheless.

const (
	// slowWrites is the number of successive writes that a slow cluster must acknowledge.
	slowWrites = 3
	// slowWriteTime is the time limit for each of them. It counts only while no fault of another kind is active.
	slowWriteTime = 30 * time.Second
)

// lasting returns a strike that makes the cluster slow. It may then restart the leader or all nodes, because elections
// and new connections suffer most from slowness.
func lasting(slowDown func(*Cluster, *Random) (string, func())) func(*Cluster, *Random) (string, func()) {
	return func(c *Cluster, r *Random) (string, func()) {
		leader := c.leader(r)
		what, speedUp := slowDown(c, r)
		switch r.deal(3) {
		case 1:
			what += ", and restarted the leader " + leader.Name
			c.keepDown(leader)()
		case 2:
			what += ", and restarted all nodes"
			c.keepDown(c.members()...)()
		}
		return what, func() {
			defer speedUp()
			for range slowWrites {
				if !c.awaitWrite(slowWriteTime) {
					c.find("no write was acknowledged for %v, although all nodes ran: %s", slowWriteTime, what)
					return
				}
			}
		}
	}
}

// awaitWrite writes through the balancer, and reports whether a write is acknowledged in time. The limit begins again
// while a fault is active that may take the majority away.
func (c *Cluster) awaitWrite(limit time.Duration) bool {
	began := time.Now()
	for {
		a := c.writeOnce(fmt.Sprint("slow-", time.Now().UnixNano()))
		isLate := min(time.Since(began), c.undisturbedFor()) > limit
		if isLate || a.Status == http.StatusOK {
			return !isLate
		}
		time.Sleep(100 * ms) // an error may have come at once
	}
}

// slowDisks delays each write to the log of every node.
func slowDisks(c *Cluster, r *Random) (string, func()) {
	order := fmt.Sprintf("slow %v", r.between(300*ms, 2000*ms).Round(ms))
	var heals []func()
	for _, p := range c.members() {
		heals = append(heals, p.Fault(order))
	}
	return "disks of all nodes: " + order, func() { healAll(heals) }
}

// slowLinks delays all connections, also those of the balancer. A relay delays one piece of data after the other, so a
// round trip takes two to four times the delay.
func slowLinks(c *Cluster, r *Random) (string, func()) {
	by := r.between(100*ms, 150*ms).Round(ms)
	var all []relay.Link
	for _, p := range c.members() {
		all = append(all, c.Net.Around(p.Name)...)
	}
	return fmt.Sprintf("delayed all links by %v", by), c.Net.Slow(by, all...)
}

// cpuPeriod is the time in which slowProcessors lets the nodes run once. Control groups have the same period.
const cpuPeriod = 100 * ms

// slowProcessors stops all nodes for most of each cpuPeriod, as the CPU limit of a container does.
func slowProcessors(c *Cluster, r *Random) (string, func()) {
	share := r.between(5*ms, 20*ms).Round(ms)
	healed := make(chan struct{})
	var throttling sync.WaitGroup
	throttling.Go(func() {
		for {
			c.signalUnpaused(syscall.SIGSTOP)
			time.Sleep(cpuPeriod - share)
			c.signalUnpaused(syscall.SIGCONT)
			select {
			case <-healed:
				return
			case <-time.After(share):
			}
		}
	})
	return fmt.Sprintf("let all nodes run for %v of each %v", share, cpuPeriod), func() {
		close(healed)
		throttling.Wait()
	}
}

// signalUnpaused sends a signal to the nodes and guests that no other fault has stopped.
func (c *Cluster) signalUnpaused(s syscall.Signal) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range slices.Concat(c.Nodes, c.Guests) {
		if c.paused[p] == 0 {
			p.Signal(s)
		}
	}
}
