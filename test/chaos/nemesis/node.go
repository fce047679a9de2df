package nemesis

import (
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/test/harness"
)

// killed kills nodes with SIGKILL. Their disks must have all acknowledged writes.
func (c *Cluster) killed(victims ...*harness.Process) (string, func()) {
	return "killed " + strings.Join(names(victims), "+"), c.keepDown(victims...)
}

// lostResponses is how long the responses of a leader are lost before some kills.
const lostResponses = 150 * ms

// kill kills the leader. A plain kill rarely meets a write that is committed but has no response yet, which the next
// leader must not execute again. So every other time, the last responses to the balancer are lost.
func kill(c *Cluster, r *Random) (string, func()) {
	leader := c.leader(r)
	if r.deal(2) == 0 {
		return c.killed(leader)
	}
	mend := c.Net.Sever(relay.Link{From: leader.Name, To: relay.Clients})
	defer mend()
	time.Sleep(lostResponses)
	what, up := c.killed(leader)
	rejoin := c.Net.Isolate(leader.Name)
	rejoin() // resets the connections, or the relay would deliver the responses late
	return fmt.Sprintf("%s, whose responses of the last %v were lost", what, lostResponses), up
}

func killAny(c *Cluster, r *Random) (string, func()) { return c.killed(c.any(r)) }
func killMinority(c *Cluster, r *Random) (string, func()) {
	return c.killed(c.some(r, c.minority())...)
}
func killAll(c *Cluster, _ *Random) (string, func()) { return c.killed(c.members()...) }

// pause stops a node, which later continues with its old state. It may still be leader in that state.
func pause(c *Cluster, r *Random) (string, func()) {
	p := c.leaderOrAny(r)
	return "stopped " + p.Name, c.stop(p)
}

// restart stops one node after the other with SIGTERM, and starts it again. It waits until a node is ready before it
// stops the next.
func restart(c *Cluster, r *Random) (string, func()) {
	nodes := c.members()
	r.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	for _, p := range nodes {
		release := c.hold(p)
		p.Stop()
		release()
		harness.Within(settleTime, func() bool {
			role, err := c.RoleWithin(p, askTime)
			return err == nil && role.Ready
		})
	}
	return "restarted " + strings.Join(names(nodes), ", "), func() {}
}

// restartLeader kills the leader and starts it at once, while as many other nodes as possible are down or stopped. The
// running nodes are exactly a majority.
func restartLeader(c *Cluster, r *Random) (string, func()) {
	leader := c.leader(r)
	others := c.members(leader)
	r.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	var heals []func()
	var what []string
	for _, p := range others[:c.minority()] {
		if r.IntN(2) == 0 {
			heals, what = append(heals, c.stop(p)), append(what, p.Name+" was stopped")
		} else {
			heals, what = append(heals, c.keepDown(p)), append(what, p.Name+" was down")
		}
	}
	c.keepDown(leader)()
	return fmt.Sprintf("killed %s, which led, and started it at once, while %s", leader.Name, strings.Join(what, " and ")), func() { healAll(heals) }
}

// transfer requests that the leader transfers leadership to itself, to any other node, or to one that is down, is
// stopped, or has just started without the latest entries.
func transfer(c *Cluster, r *Random) (string, func()) {
	leader := c.leader(r)
	others := c.members(leader)
	to, state, heal := others[r.IntN(len(others))], "runs", func() {}
	switch r.deal(5) {
	case 0:
		to, state = leader, "leads"
	case 1:
		heal, state = c.keepDown(to), "is down"
	case 2:
		heal, state = c.stop(to), "is stopped"
	case 3:
		up := c.keepDown(to)
		time.Sleep(r.between(100*ms, 1000*ms)) // clients write during this pause
		up()
		state = "has just started"
	}
	err := leader.Transfer(to.Name)
	if err == nil && state == "is down" {
		c.find("leadership was transferred to %s, which is down", to.Name)
	}
	return fmt.Sprintf("requested a transfer from %s to %s, which %s: %v", leader.Name, to.Name, state, err), heal
}

// clockJump moves the wall clock of a node, or of all nodes by different durations. Promises with a duration must not
// end early: a write that is repeated with its Idempotency-Key after the clocks have moved by a year must not be
// executed again.
func clockJump(c *Cluster, r *Random) (string, func()) {
	victims := []*harness.Process{c.leaderOrAny(r)}
	if r.IntN(2) == 0 {
		victims = c.Nodes
	}
	key := fmt.Sprintf("clock-%x", r.Uint64())
	first := c.writeOnce(key)
	jumps := []time.Duration{-8760 * time.Hour, -time.Hour, -5 * time.Second, 5 * time.Second, time.Hour, 8760 * time.Hour}
	var what []string
	var heals []func()
	for _, p := range victims {
		by := jumps[r.IntN(len(jumps))]
		what = append(what, fmt.Sprintf("%s by %v", p.Name, by))
		heals = append(heals, p.Fault(fmt.Sprintf("clock %v", by)))
	}
	return "clock jumps: " + strings.Join(what, ", "), func() {
		if a := c.writeOnce(key); first.Status == http.StatusOK && a.Status == http.StatusOK && a.Header.Get("Idempotency-Replayed") != "true" {
			c.find("an idempotency key expired within seconds, while the clocks of %s had jumped", strings.Join(what, ", "))
		}
		healAll(heals)
	}
}

func healAll(heals []func()) {
	for _, heal := range heals {
		heal()
	}
}

// writeOnce writes through the balancer with an idempotency key. Without a response, it returns an empty Answer.
func (c *Cluster) writeOnce(key string) harness.Answer {
	a, _ := c.Try(http.MethodPut, "http://"+c.Front+"/kv/"+key, "once", "Idempotency-Key: "+key)
	return a
}

// diskSlow delays each write to a log.
func diskSlow(c *Cluster, r *Random) (string, func()) {
	p := c.leaderOrAny(r)
	order := fmt.Sprintf("slow %v", r.between(5*ms, 100*ms).Round(ms))
	return "disk of " + p.Name + ": " + order, p.Fault(order)
}

// diskHang blocks every write to a log until heal.
func diskHang(c *Cluster, r *Random) (string, func()) {
	p := c.leaderOrAny(r)
	return "disk of " + p.Name + " hangs", p.Fault("hang")
}

// endTime is the time limit for a node to exit after its disk has failed. Without a leader, the node may have nothing
// to write.
const endTime = 2 * time.Second

// diskFails returns a strike that makes writes to a log fail. The node must exit.
func diskFails(order string) func(*Cluster, *Random) (string, func()) {
	return func(c *Cluster, r *Random) (string, func()) {
		p := c.leaderOrAny(r)
		c.mu.Lock()
		c.failing[p] = true
		c.mu.Unlock()
		heal := p.Fault(order)
		what := fmt.Sprintf("disk of %s: %s", p.Name, order)
		if !harness.Within(endTime, func() bool { return !p.Running() }) {
			what += ", but the node wrote nothing"
		} else if log := p.RunLog(); !c.isDown(p) && !strings.Contains(log, p.Dir) { // another fault may have killed the node first
			c.find("%s exited because its disk failed, and did not name its directory: %s", p.Name, lastLine(log))
		}
		return what, func() {
			heal()
			c.hold(p)() // starts the node, unless another fault keeps it down
		}
	}
}
