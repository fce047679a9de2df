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

// Cluster wraps a harness.Cluster and tracks its active faults. Two faults can affect the same
// node, so kills and suspensions are reference-counted. Healing one fault does not undo another.
type Cluster struct {
	*harness.Cluster

	dirMu       sync.Mutex   // serialises faults that modify data directories
	exclusiveMu sync.RWMutex // read-locked by active faults; write-locked while injecting an exclusive one

	mu            sync.Mutex
	down          map[*harness.Process]int    // number of faults keeping each node down
	paused        map[*harness.Process]int    // number of faults keeping each node suspended
	diskFailed    map[*harness.Process]bool   // nodes that may have exited because of a disk failure
	joined        []*harness.Process          // guests that are currently members
	moved         map[*harness.Process]string // new Raft addresses of relocated nodes
	foreignWrites map[string]int              // writes acknowledged by each foreign cluster, by data directory
	findings      []string                    // problems that no fault accounts for
	events        []Event

	disruptions    int       // number of active faults, excluding sustained ones
	lastDisruption time.Time // when disruptions last changed
}

// New wraps h, which must have been started with the result of Options.
func New(h *harness.Cluster) *Cluster {
	c := &Cluster{
		Cluster:       h,
		down:          map[*harness.Process]int{},
		paused:        map[*harness.Process]int{},
		diskFailed:    map[*harness.Process]bool{},
		moved:         map[*harness.Process]string{},
		foreignWrites: map[string]int{},
	}
	for _, p := range h.Guests {
		c.down[p] = 1 // guests stay down until a fault needs them
	}
	return c
}

// Timeouts used while faults are active.
const (
	requestTimeout    = 300 * ms // for a single request to a node
	findLeaderTimeout = time.Second
	settleTimeout     = 10 * time.Second // for a node to recover
)

// leader returns the current leader, or a random member if no leader is found in time.
func (c *Cluster) leader(r *Random) *harness.Process {
	var leader *harness.Process
	harness.Within(findLeaderTimeout, func() bool {
		term := uint64(0)
		for _, p := range c.running() {
			if r, err := c.RoleWithin(p, requestTimeout); err == nil && r.Primary && r.Term >= term {
				leader, term = p, r.Term
			}
		}
		return leader != nil
	})

	if leader == nil {
		return c.randomMember(r)
	}
	return leader
}

// running returns the members that are neither down nor suspended.
func (c *Cluster) running() []*harness.Process {
	return slices.DeleteFunc(c.members(), func(p *harness.Process) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return !p.Running() || c.paused[p] > 0
	})
}

// randomMember returns a random running member, or any member if none is running.
func (c *Cluster) randomMember(r *Random) *harness.Process {
	candidates := c.running()
	if len(candidates) == 0 {
		candidates = c.members()
	}
	return candidates[r.IntN(len(candidates))]
}

// leaderOrRandom alternates between returning the leader and a random member.
func (c *Cluster) leaderOrRandom(r *Random) *harness.Process {
	r.picks++
	if r.picks%2 == 1 {
		return c.leader(r)
	}
	return c.randomMember(r)
}

// pickNodes chooses n of the initial nodes. Every other call includes the leader if it is one of
// them.
func (c *Cluster) pickNodes(r *Random, n int) []*harness.Process {
	victims := []*harness.Process{c.leaderOrRandom(r)}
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

// maxFailures returns the number of node failures that the cluster can tolerate.
func (c *Cluster) maxFailures() int { return (len(c.Nodes) - 1) / 2 }

// members returns the current members, omitting those in except.
func (c *Cluster) members(except ...*harness.Process) []*harness.Process {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Concat(c.Nodes, c.joined), func(p *harness.Process) bool { return slices.Contains(except, p) })
}

// namesExcept returns the names of all members other than the given one.
func (c *Cluster) namesExcept(name string) []string {
	return slices.DeleteFunc(names(c.members()), func(n string) bool { return n == name })
}

func names(nodes []*harness.Process) []string {
	var out []string
	for _, p := range nodes {
		out = append(out, p.Name)
	}
	return out
}

// blockStart prevents nodes from being restarted until release is called.
func (c *Cluster) blockStart(nodes ...*harness.Process) (release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range nodes {
		c.down[p]++
	}

	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.releaseLocked(nodes...)
	}
}

// releaseLocked undoes blockStart and starts each node unless another fault is keeping it down.
// c.mu must be held.
func (c *Cluster) releaseLocked(nodes ...*harness.Process) {
	for _, p := range nodes {
		if c.down[p]--; c.down[p] == 0 && !p.Running() {
			p.Start()
		}
	}
}

// isDown reports whether a fault is keeping p down.
func (c *Cluster) isDown(p *harness.Process) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.down[p] > 0
}

// isFaulty reports whether p is suspended or has a disk fault, either of which could explain it
// being slow or exiting.
func (c *Cluster) isFaulty(p *harness.Process) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.paused[p] > 0 || c.diskFailed[p] || p.Faulty()
}

// keepDown kills nodes and keeps them down until bringUp is called.
func (c *Cluster) keepDown(nodes ...*harness.Process) (bringUp func()) {
	bringUp = c.blockStart(nodes...)
	for _, p := range nodes {
		p.Signal(syscall.SIGKILL) // signal them all first so that they die together
	}
	for _, p := range nodes {
		p.Kill()
	}
	return bringUp
}

// suspend freezes p until resume is called, simulating a hung host.
func (c *Cluster) suspend(p *harness.Process) (resume func()) {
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

// restartExited restarts any nodes that have exited, recording a finding if no fault explains the
// exit. It returns an error if a fault is still keeping a node down.
func (c *Cluster) restartExited() error {
	var errs []error
	for _, p := range c.members() {
		switch {
		case p.Running():
		case c.isDown(p):
			errs = append(errs, fmt.Errorf("a fault is keeping %s down", p.Name))
		default:
			if log := p.RunLog(); !c.isFaulty(p) || panicked(log) {
				c.addFinding("%s ended by itself: %s", p.Name, lastLine(log))
			}
			p.Start()
		}
	}
	return errors.Join(errs...)
}

// waitUntilHealthy waits until every node is a running member and the cluster is serving requests.
// It gives up once a log conflict has been recorded as a finding, since that node cannot start again.
func (c *Cluster) waitUntilHealthy() {
	c.T.Helper()
	harness.Eventually(c.T, "a healthy cluster", func() error {
		if err := c.restartExited(); err != nil {
			return err
		}
		if c.foundConflict() {
			return nil
		}

		c.WaitReady()
		return c.verifyMembership(c.members())
	})
}

// LogConflict is part of the last log line of a node whose log has diverged from the leader's.
const LogConflict = "the log conflicts with the leader's"

// foundConflict reports whether the findings include a node that exited with LogConflict.
func (c *Cluster) foundConflict() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.findings, func(f string) bool { return strings.Contains(f, LogConflict) })
}

// addFinding records a problem that no fault explains.
func (c *Cluster) addFinding(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.findings = append(c.findings, fmt.Sprintf(format, args...))
}

// FirstFinding returns the first problem that could not be explained by a fault, or "" if there was
// none.
func (c *Cluster) FirstFinding() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.findings) == 0 {
		return ""
	}
	return c.findings[0]
}

// Events returns the faults injected so far.
func (c *Cluster) Events() []Event {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.events)
}

// panicked reports whether log contains a Go panic or fatal runtime error.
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
