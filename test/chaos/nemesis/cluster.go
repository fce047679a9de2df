package nemesis

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/test/harness"
)

// Cluster is a cluster with its current faults. Two faults may affect the same node, so Cluster counts the faults that
// keep a node down or stopped. Each fault ends only its own effects.
type Cluster struct {
	*harness.Cluster

	directories sync.Mutex   // locked while a fault changes a data directory: one at a time
	turn        sync.RWMutex // shared by active faults; locked while a fault starts alone

	mu        sync.Mutex
	down      map[*harness.Process]int    // number of faults that keep a node from running
	paused    map[*harness.Process]int    // number of faults that have stopped a node
	failing   map[*harness.Process]bool   // nodes whose disk has failed, so that they may have exited
	joined    []*harness.Process          // guests that are members
	moved     map[*harness.Process]string // Raft addresses of nodes that have moved
	strangers map[string]int              // number of acknowledged writes of other clusters, by data directory
	findings  []string                    // events that no fault explains
	events    []Event

	disturbances int       // number of active faults that are not Lasting
	disturbedAt  time.Time // when that number last changed
}

// New returns the Cluster for a cluster started with Options.
func New(h *harness.Cluster) *Cluster {
	c := &Cluster{
		Cluster: h, down: map[*harness.Process]int{}, paused: map[*harness.Process]int{}, failing: map[*harness.Process]bool{},
		moved: map[*harness.Process]string{}, strangers: map[string]int{},
	}
	for _, p := range h.Guests {
		c.down[p] = 1 // kept down by the fault that uses the guest
	}
	return c
}

// Time limits for a cluster with faults.
const (
	askTime    = 300 * ms // for one response of a node
	leaderTime = time.Second
	settleTime = 10 * time.Second // for a node to recover
)

// leader returns the leader, or any node if it finds none in time.
func (c *Cluster) leader(r *Random) *harness.Process {
	var leader *harness.Process
	harness.Within(leaderTime, func() bool {
		term := uint64(0)
		for _, p := range c.awake() {
			if r, err := c.RoleWithin(p, askTime); err == nil && r.Primary && r.Term >= term {
				leader, term = p, r.Term
			}
		}
		return leader != nil
	})
	if leader == nil {
		return c.any(r)
	}
	return leader
}

// awake returns the members that run and are not stopped.
func (c *Cluster) awake() []*harness.Process {
	return slices.DeleteFunc(c.members(), func(p *harness.Process) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return !p.Running() || c.paused[p] > 0
	})
}

// any returns a running member, or one that is down if none runs.
func (c *Cluster) any(r *Random) *harness.Process {
	from := c.awake()
	if len(from) == 0 {
		from = c.members()
	}
	return from[r.IntN(len(from))]
}

// leaderOrAny alternates between the leader and any member.
func (c *Cluster) leaderOrAny(r *Random) *harness.Process {
	r.turn++
	if r.turn%2 == 1 {
		return c.leader(r)
	}
	return c.any(r)
}

// some returns n of the initial nodes. Every other time, the leader is among them.
func (c *Cluster) some(r *Random, n int) []*harness.Process {
	victims := []*harness.Process{c.leaderOrAny(r)}
	if !slices.Contains(c.Nodes, victims[0]) {
		victims = nil
	}
	for _, i := range r.Perm(len(c.Nodes)) {
		if p := c.Nodes[i]; len(victims) < n && !slices.Contains(victims, p) {
			victims = append(victims, p)
		}
	}
	return victims
}

// minority returns how many nodes may fail without stopping the cluster.
func (c *Cluster) minority() int { return (len(c.Nodes) - 1) / 2 }

// members returns the current members except those in not.
func (c *Cluster) members(not ...*harness.Process) []*harness.Process {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Concat(c.Nodes, c.joined), func(p *harness.Process) bool { return slices.Contains(not, p) })
}

// others returns the names of all members except one.
func (c *Cluster) others(name string) []string {
	return slices.DeleteFunc(names(c.members()), func(n string) bool { return n == name })
}

func names(nodes []*harness.Process) []string {
	var out []string
	for _, p := range nodes {
		out = append(out, p.Name)
	}
	return out
}

// hold prevents that nodes are started until release is called.
func (c *Cluster) hold(nodes ...*harness.Process) (release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range nodes {
		c.down[p]++
	}
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.release(nodes...)
	}
}

// release starts the nodes that no other fault keeps down; c.mu is held.
func (c *Cluster) release(nodes ...*harness.Process) {
	for _, p := range nodes {
		if c.down[p]--; c.down[p] == 0 && !p.Running() {
			p.Start()
		}
	}
}

// isDown reports whether a fault keeps the node from running.
func (c *Cluster) isDown(p *harness.Process) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.down[p] > 0
}

// isFaulty reports whether a fault has stopped the node or affects its disk, so that it may be slow or have exited.
func (c *Cluster) isFaulty(p *harness.Process) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.paused[p] > 0 || c.failing[p] || p.Faulty()
}

// keepDown kills nodes and keeps them down until up is called.
func (c *Cluster) keepDown(nodes ...*harness.Process) (up func()) {
	up = c.hold(nodes...)
	for _, p := range nodes {
		p.Signal(syscall.SIGKILL) // kill all at the same moment
	}
	for _, p := range nodes {
		p.Kill()
	}
	return up
}

// stop stops a node, as if its host hung, until resume is called.
func (c *Cluster) stop(p *harness.Process) (resume func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused[p]++
	p.Signal(syscall.SIGSTOP)
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.paused[p]--; c.paused[p] == 0 {
			p.Signal(syscall.SIGCONT)
		}
	}
}

// restartEnded starts nodes that have exited, and records a finding if no fault explains the exit. It returns an error
// while a fault keeps a node down.
func (c *Cluster) restartEnded() error {
	var errs []error
	for _, p := range c.members() {
		switch {
		case p.Running():
		case c.isDown(p):
			errs = append(errs, fmt.Errorf("%s is kept down", p.Name))
		default:
			if log := p.RunLog(); !c.isFaulty(p) || panicked(log) {
				c.find("%s ended by itself: %s", p.Name, lastLine(log))
			}
			p.Start()
		}
	}
	return errors.Join(errs...)
}

// awaitComplete waits until every node runs and is a member, and the cluster serves.
func (c *Cluster) awaitComplete() {
	c.T.Helper()
	harness.Eventually(c.T, "a complete cluster", func() error {
		if err := c.restartEnded(); err != nil {
			return err
		}
		c.WaitReady()
		return c.agree(c.members())
	})
}

// find records a problem that no fault explains.
func (c *Cluster) find(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.findings = append(c.findings, fmt.Sprintf(format, args...))
}

// Finding returns the first such problem, or "".
func (c *Cluster) Finding() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.findings) == 0 {
		return ""
	}
	return c.findings[0]
}

// Events returns the faults that were caused so far.
func (c *Cluster) Events() []Event {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.events)
}

// panicked reports whether a Go program ended with a panic or a fatal error of the runtime.
func panicked(log string) bool {
	for line := range strings.Lines(log) {
		for _, start := range []string{"panic: ", "fatal error: ", "unexpected fault address", "SIGSEGV: ", "SIGBUS: "} {
			if strings.HasPrefix(line, start) {
				return true
			}
		}
	}
	return false
}

func lastLine(log string) string {
	lines := strings.Split(strings.TrimSpace(log), "\n")
	return lines[len(lines)-1]
}
