package nemesis

import (
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/test/harness"
)

// killNodes sends SIGKILL to victims. Every write they acknowledged must already be on disk.
func (c *Cluster) killNodes(victims ...*harness.Process) (string, func()) {
	return "killed " + strings.Join(names(victims), "+"), c.keepDown(victims...)
}

// responseLossWindow is how long kill drops the leader's responses before killing it.
const responseLossWindow = 150 * ms

// kill kills the leader. The interesting case is a write that is committed but not yet
// acknowledged, which the next leader must not apply again. A plain kill rarely hits that window,
// so half the time we first drop the leader's responses to the balancer.
func kill(c *Cluster, r *Random) (string, func()) {
	leader := c.leader(r)
	if r.deal(2) == 0 {
		return c.killNodes(leader)
	}

	heal := c.Net.Sever(relay.Link{From: leader.Name, To: relay.Clients})
	defer heal()
	time.Sleep(responseLossWindow)

	desc, bringUp := c.killNodes(leader)
	rejoin := c.Net.Isolate(leader.Name)
	rejoin() // reset the connections so that the relay does not deliver the responses late
	return fmt.Sprintf("%s after dropping its responses for %v", desc, responseLossWindow), bringUp
}

func killAny(c *Cluster, r *Random) (string, func()) { return c.killNodes(c.randomMember(r)) }

func killMinority(c *Cluster, r *Random) (string, func()) {
	return c.killNodes(c.pickNodes(r, c.maxFailures())...)
}

func killAll(c *Cluster, _ *Random) (string, func()) { return c.killNodes(c.members()...) }

// pause suspends a node. It resumes with stale state, and may still think that it is the leader.
func pause(c *Cluster, r *Random) (string, func()) {
	p := c.leaderOrRandom(r)
	return "stopped " + p.Name, c.suspend(p)
}

// restart performs a rolling restart with SIGTERM, waiting for each node to be ready before
// stopping the next.
func restart(c *Cluster, r *Random) (string, func()) {
	nodes := c.members()
	r.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })

	for _, p := range nodes {
		release := c.blockStart(p)
		p.Stop()
		release()
		harness.Within(settleTimeout, func() bool {
			role, err := c.RoleWithin(p, requestTimeout)
			return err == nil && role.Ready
		})
	}
	return "restarted " + strings.Join(names(nodes), ", "), func() {}
}

// restartLeader kills and immediately restarts the leader while enough other nodes are down or
// suspended to leave a bare majority.
func restartLeader(c *Cluster, r *Random) (string, func()) {
	leader := c.leader(r)
	others := c.members(leader)
	r.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })

	var heals []func()
	var desc []string
	for _, p := range others[:c.maxFailures()] {
		if r.IntN(2) == 0 {
			heals, desc = append(heals, c.suspend(p)), append(desc, p.Name+" was stopped")
		} else {
			heals, desc = append(heals, c.keepDown(p)), append(desc, p.Name+" was down")
		}
	}

	c.keepDown(leader)()
	summary := fmt.Sprintf("killed and immediately restarted the leader %s while %s", leader.Name, strings.Join(desc, " and "))
	return summary, func() { healAll(heals) }
}

// transfer requests a leadership transfer. The target is either the leader itself or a follower
// that is healthy, down, suspended or still catching up after a restart.
func transfer(c *Cluster, r *Random) (string, func()) {
	leader := c.leader(r)
	others := c.members(leader)
	to, state, heal := others[r.IntN(len(others))], "is running", func() {}
	switch r.deal(5) {
	case 0:
		to, state = leader, "is the leader"
	case 1:
		heal, state = c.keepDown(to), "is down"
	case 2:
		heal, state = c.suspend(to), "is stopped"
	case 3:
		bringUp := c.keepDown(to)
		time.Sleep(r.between(100*ms, 1000*ms)) // let the target fall behind
		bringUp()
		state = "has just started"
	}

	err := leader.Transfer(to.Name)
	if err == nil && state == "is down" {
		c.addFinding("leadership was transferred to %s, which is down", to.Name)
	}
	return fmt.Sprintf("requested a transfer from %s to %s, which %s: %v", leader.Name, to.Name, state, err), heal
}

// clockJump shifts the wall clock on one node, or on all nodes by different amounts. This must not
// make anything expire early. In particular, a write that is retried with the same Idempotency-Key
// must be deduplicated even if the clocks have jumped by a year.
func clockJump(c *Cluster, r *Random) (string, func()) {
	victims := []*harness.Process{c.leaderOrRandom(r)}
	if r.IntN(2) == 0 {
		victims = c.Nodes
	}

	key := fmt.Sprintf("clock-%x", r.Uint64())
	first := c.idempotentWrite(key)

	jumps := []time.Duration{-8760 * time.Hour, -time.Hour, -5 * time.Second, 5 * time.Second, time.Hour, 8760 * time.Hour}
	var desc []string
	var heals []func()
	for _, p := range victims {
		offset := jumps[r.IntN(len(jumps))]
		desc = append(desc, fmt.Sprintf("%s by %v", p.Name, offset))
		heals = append(heals, p.InjectFault(fmt.Sprintf("clock %v", offset)))
	}

	return "clock jumps: " + strings.Join(desc, ", "), func() {
		resp := c.idempotentWrite(key)
		bothSucceeded := first.Status == http.StatusOK && resp.Status == http.StatusOK
		if bothSucceeded && resp.Header.Get("Idempotency-Replayed") != "true" {
			c.addFinding("an idempotency key expired within seconds after clocks jumped: %s", strings.Join(desc, ", "))
		}
		healAll(heals)
	}
}

func healAll(heals []func()) {
	for _, heal := range heals {
		heal()
	}
}

// idempotentWrite sends a write with an idempotency key through the balancer. It returns the zero
// value if there is no response.
func (c *Cluster) idempotentWrite(key string) harness.Response {
	resp, _ := c.Try(http.MethodPut, "http://"+c.Frontend+"/kv/"+key, "once", "Idempotency-Key: "+key)
	return resp
}

// diskSlow delays every log write on one node.
func diskSlow(c *Cluster, r *Random) (string, func()) {
	p := c.leaderOrRandom(r)
	spec := fmt.Sprintf("slow %v", r.between(5*ms, 100*ms).Round(ms))
	return "disk of " + p.Name + ": " + spec, p.InjectFault(spec)
}

// diskHang blocks log writes on one node until the fault is healed.
func diskHang(c *Cluster, r *Random) (string, func()) {
	p := c.leaderOrRandom(r)
	return "disk of " + p.Name + " hangs", p.InjectFault("hang")
}

// exitTimeout is how long to wait for a node to exit after its disk fails. It might not exit at
// all, since it may have nothing to write while there is no leader.
const exitTimeout = 2 * time.Second

// diskFails returns an Inject function that makes a node's log writes fail. The node must exit as a
// result.
func diskFails(spec string) func(*Cluster, *Random) (string, func()) {
	return func(c *Cluster, r *Random) (string, func()) {
		p := c.leaderOrRandom(r)
		c.mu.Lock()
		c.diskFailed[p] = true
		c.mu.Unlock()

		heal := p.InjectFault(spec)
		desc := fmt.Sprintf("disk of %s: %s", p.Name, spec)
		if !harness.Within(exitTimeout, func() bool { return !p.Running() }) {
			desc += ", but the node wrote nothing"
		} else if log := p.RunLog(); !c.isDown(p) && !strings.Contains(log, p.Dir) {
			// The isDown check excludes a node that another fault killed first.
			c.addFinding("%s exited after a disk failure without logging its data directory: %s", p.Name, lastLine(log))
		}

		return desc, func() {
			heal()
			c.blockStart(p)() // restart the node unless another fault is keeping it down
		}
	}
}
