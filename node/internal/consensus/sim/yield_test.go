package sim

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/consensus/recovery"
	"github.com/dengine/dengine/node/internal/engine"
)

// awaitYield waits for the running node on host to stop because its predecessor has resumed.
func (c *cluster) awaitYield(limit time.Duration, host int) {
	c.t.Helper()
	c.await(limit, nodeName(host)+" to yield", func() bool { return c.node(host).Err() != nil })
	c.wantContains("error", c.node(host).Err().Error(), "has resumed", "refused.json", "restart the balancers")
}

// The old cluster resumes and acknowledges a write. After a power cut, the successor on n3 boots first,
// so it finds nobody to ask.
func TestIdleSuccessorThatBootsFirstYields(t *testing.T) {
	t.Parallel()
	for name, supersede := range map[string]func(c *cluster, saved []byte){
		"recovered": func(c *cluster, _ []byte) { c.recover(2) },
		"recovered, and lists only itself": func(c *cluster, _ []byte) {
			c.recover(2)
			cfg := &c.hosts[2].config
			cfg.InitialCluster = cfg.InitialCluster[2:]
		},
		"restored": func(c *cluster, saved []byte) {
			c.wipe(2)
			_, err := recovery.Restore(c.t.Context(), c.prepareProcess(2), bytes.NewReader(saved), nil)
			c.must(err)
		},
	} {
		run(t, name, options{}, func(c *cluster) {
			saved := c.backup(0)
			c.kill(0, 1, 2)
			supersede(c, saved)
			c.start(0, 1)
			c.put(0, "late", []byte("v"))
			c.kill(0, 1)

			c.start(2)
			c.awaitReady(slowLimit, 2)
			c.start(0)
			c.awaitYield(slowLimit, 2)
			if _, err := c.node(2).Do(c.t.Context(), engine.Write{Key: []byte("a")}); err == nil {
				c.t.Error("the node acknowledged a write after it had yielded")
			}
			c.kill(2)

			c.start(1)
			c.awaitReady(slowLimit, 0, 1)
			c.wantValue(1, "late", "v")
			c.kill(0, 1)
			c.mustYield(2)
		})
	}
}

// A client's write would make the successor final, so it must not keep serving while it waits for a dead
// host.
func TestIdleSuccessorYieldsWithoutWaitingForDeadHost(t *testing.T) {
	t.Parallel()
	simulate(t, options{nodes: 5}, func(c *cluster) {
		c.kill(c.initialMembers()...)
		c.recover(0)
		c.start(1, 2, 3)
		c.put(1, "late", []byte("v"))
		c.kill(1, 2, 3)

		c.partition(0, 4)
		c.start(0)
		c.awaitReady(slowLimit, 0)
		c.start(1)
		c.awaitYield(500*ms, 0)
	})
}

// The old nodes have no leader when they first answer, but elect one while the successor waits for a
// dead host.
func TestPredecessorThatResumesDuringCheckIsNotFenced(t *testing.T) {
	t.Parallel()
	simulate(t, options{nodes: 5}, func(c *cluster) {
		c.kill(c.initialMembers()...)
		time.Sleep(time.Second)
		c.recover(0)
		c.partition(0, 4)
		c.start(0)
		c.awaitReady(slowLimit, 0)

		c.start(1)
		time.Sleep(100 * ms)
		c.start(2, 3)
		c.put(1, "late", []byte("v"))

		c.awaitYield(slowLimit, 0)
		c.wantValue(1, "late", "v")
	})
}

// The first old node to call missed the resumption, so it has nothing to tell. Once fenced, it would fence
// the nodes that have the write.
func TestIdleSuccessorDoesNotFenceNodeThatMissedResumption(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		voters           int
		isLearner, stops bool // describe the node that calls first
		majority         []int
	}{
		"one voter of five":          {voters: 5, majority: []int{1, 2, 3}},
		"it stops during the checks": {voters: 5, stops: true, majority: []int{1, 2, 3}},
		"a learner":                  {voters: 3, isLearner: true, majority: []int{1, 2}},
	} {
		run(t, name, options{nodes: tt.voters}, func(c *cluster) {
			first := tt.voters - 1
			if tt.isLearner {
				first = c.addLearner()
				c.kill(first)
			}
			c.kill(c.initialMembers()...)
			time.Sleep(time.Second)
			c.recover(0)
			c.start(tt.majority...)
			c.put(1, "late", []byte("v"))
			c.kill(tt.majority...)

			c.partition(0, 2) // a dead host, so that a check is always under way
			c.start(0)
			c.awaitReady(slowLimit, 0)
			c.start(first)
			time.Sleep(time.Minute)
			if !strings.Contains(c.logs.String(), "not fencing an old node") {
				c.t.Error("n1 did not log why it is waiting")
			}
			if tt.stops {
				c.kill(first)
				time.Sleep(time.Minute)
			}

			c.start(1)
			c.awaitYield(slowLimit, 0)
			c.kill(0)
			c.start(tt.majority[1:]...)
			c.awaitReady(slowLimit, tt.majority...)
			c.wantValue(1, "late", "v")
		})
	}
}

// The old nodes can call the successor, but it cannot reach them, as if their names did not resolve.
func TestIdleSuccessorDoesNotFenceCallersThatItCannotAsk(t *testing.T) {
	t.Parallel()
	for name, supersede := range map[string]func(c *cluster, saved []byte){
		"recovered": func(c *cluster, _ []byte) { c.recover(0) },
		"restored":  func(c *cluster, saved []byte) { c.restore(0, saved) },
	} {
		run(t, name, options{}, func(c *cluster) {
			saved := c.backup(0)
			c.kill(0, 1, 2)
			supersede(c, saved)
			c.start(1, 2)
			c.put(1, "late", []byte("v"))
			c.kill(1, 2)

			c.refuse(0, 1, 2)
			c.start(0)
			c.awaitReady(slowLimit, 0)
			c.start(1, 2)
			c.mustNotHappen("an old node was fenced", func() bool { return c.isFenced(1) || c.isFenced(2) })

			c.heal()
			c.awaitYield(slowLimit, 0)
			c.wantValue(1, "late", "v")
		})
	}
}

// A trial restore that lists only itself has nobody to ask.
func TestIdleSuccessorThatKnowsNoOldNodeDoesNotFence(t *testing.T) {
	t.Parallel()
	simulate(t, options{}, func(c *cluster) {
		saved := c.backup(0)
		c.kill(2)
		c.trialRestore(2, saved)

		c.mustNotHappen("an old node was fenced", func() bool { return c.isFenced(0) || c.isFenced(1) })
		c.put(0, "a", []byte("v"))
	})
}

// A lone old node proves nothing, so the successor keeps serving. It fences that node once the doubt is
// gone or no longer matters.
func TestSuccessorFencesOldNodeThatCalledTooEarly(t *testing.T) {
	t.Parallel()
	for name, settle := range map[string]func(c *cluster){
		"the last old node returns": func(c *cluster) {
			c.heal()
			c.partition(1, 2) // so that they cannot resume
			c.start(1)
		},
		"a client writes": func(c *cluster) { c.put(0, "new", []byte("v")) },
	} {
		run(t, name, options{}, func(c *cluster) {
			c.put(0, "old", []byte("v"))
			c.kill(0, 1, 2)
			time.Sleep(time.Second)
			c.recover(0)
			c.partition(0, 1) // a dead host, which makes every check slow
			c.start(0, 2)
			c.awaitReady(slowLimit, 0)
			time.Sleep(time.Minute)
			c.wantValue(0, "old", "v")
			if c.isFenced(2) {
				c.t.Error("n3 was fenced before n2 had answered")
			}

			settle(c)
			c.awaitFence(2)
			c.put(0, "later", []byte("v"))
		})
	}
}
