package failover

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/test/harness"
)

// A Fault is a failure that can be injected into a cluster and later healed.
type Fault struct {
	Name        string
	Description string
	Limit       Limit
	Scope       Scope
	Options     harness.Options // cluster options; if Bank is set, the load uses the bank's routes
	Duration    time.Duration   // time between Inject and Heal

	// MeasureFromHeal excludes the time before Heal is called from the stall. It is for faults that
	// take down a majority.
	MeasureFromHeal bool

	Victim func(*harness.Cluster) *harness.Process // nil if the fault does not target a single node
	Inject func(*harness.Cluster, *harness.Process)
	Heal   func(*harness.Cluster, *harness.Process) // blocks until the cluster has fully recovered
}

// A Scope determines which frontends a fault is measured with.
type Scope int

// Each scope includes the ones before it.
const (
	DengineOnly Scope = iota // dengine-lb only
	AllProxies               // adds TLS and third-party proxies
	// AllFrontends includes etcd, so the fault's Inject function may only act on the leader's
	// process or network links.
	AllFrontends
)

// A Limit specifies the longest acceptable stall. A zero field means no limit.
type Limit struct {
	P50, Max     time.Duration
	AboveControl time.Duration // how far the longest stall may exceed the control run's
}

// Control is the name of the control run, which injects no fault.
const Control = "none"

// downtime is how long a stopped process stays down before it is restarted.
const downtime = time.Second

// outage is how long a leader stays unresponsive. etcd needs up to 2 s to suspect it.
const outage = 3 * time.Second

// majorityLimit is the longest acceptable stall once a majority is back up.
const majorityLimit = 500 * time.Millisecond

// Faults returns all the faults, starting with the control.
func Faults() []Fault {
	unresponsiveLimit := Limit{P50: 400 * time.Millisecond, Max: time.Second}
	return append([]Fault{
		{
			Name: Control, Description: "control, no fault", Scope: AllFrontends, Duration: downtime,
			Inject: func(*harness.Cluster, *harness.Process) {}, Heal: func(*harness.Cluster, *harness.Process) {},
		},
		{
			Name: "kill-leader", Description: "SIGKILL of the leader", Scope: AllFrontends, Duration: downtime,
			Limit:  Limit{P50: 40 * time.Millisecond, Max: 250 * time.Millisecond},
			Victim: (*harness.Cluster).Leader, Inject: kill, Heal: restart,
		},
		{
			Name: "kill-bank", Description: "SIGKILL of the leader, routes of a bank", Scope: AllProxies, Duration: downtime,
			Options: harness.Options{Bank: true},
			Victim:  (*harness.Cluster).Leader, Inject: kill, Heal: restart,
		},
		{
			// Linux frees a process's memory before it closes its sockets.
			Name: "kill-large", Description: "SIGKILL of a leader with a million keys", Duration: downtime,
			Options: harness.Options{Keys: 1_000_000},
			Victim:  (*harness.Cluster).Leader, Inject: kill, Heal: restart,
		},
		{
			Name: "term-leader", Description: "SIGTERM of the leader", Scope: AllFrontends, Duration: downtime,
			Limit:  Limit{P50: 20 * time.Millisecond, Max: 150 * time.Millisecond},
			Victim: (*harness.Cluster).Leader, Inject: terminate, Heal: restart,
		},
		{
			Name: "stop-leader", Description: "SIGSTOP of the leader, SIGCONT after 3 s",
			Scope: AllFrontends, Duration: outage,
			Limit:  unresponsiveLimit,
			Victim: (*harness.Cluster).Leader, Inject: signal(syscall.SIGSTOP), Heal: resume,
		},
		{
			Name: "dead-host", Description: "the leader's host dies, and is back after 3 s",
			Scope: AllFrontends, Duration: outage,
			Limit:  unresponsiveLimit,
			Victim: (*harness.Cluster).Leader, Inject: killHost, Heal: restart,
		},
		{
			Name: "kill-follower", Description: "SIGKILL of a follower", Scope: AllProxies, Duration: downtime,
			Limit:  Limit{AboveControl: 50 * time.Millisecond},
			Victim: follower, Inject: kill, Heal: restart,
		},
		{
			Name: "restart-leader", Description: "the leader restarts while another node is down", Duration: downtime,
			Limit:  Limit{P50: majorityLimit},
			Victim: (*harness.Cluster).Leader, Inject: restartWithFollowerDown, Heal: startAll,
		},
		{
			Name: "majority-returns", Description: "a majority returns after the leader and a follower were killed",
			Duration: 2 * downtime, MeasureFromHeal: true,
			Limit:  Limit{P50: majorityLimit},
			Victim: (*harness.Cluster).Leader, Inject: killMajority, Heal: startOneByOne,
		},
		{
			Name: "rolling", Description: "every node restarted, one after the other",
			Limit:  Limit{Max: 150 * time.Millisecond},
			Inject: func(*harness.Cluster, *harness.Process) {}, Heal: restartAll,
		},
		{
			Name: "grow", Description: "members added and removed: 3, 1, 3, 5, 7 and 3 nodes",
			Limit:  Limit{P50: 150 * time.Millisecond},
			Inject: func(*harness.Cluster, *harness.Process) {}, Heal: resize(1, 3, 5, 7, 3),
		},
		{
			Name: "cut-leader", Description: "leader cut off from followers and clients for 5 s",
			Scope: AllFrontends, Duration: 5 * time.Second,
			Limit: unresponsiveLimit, Options: harness.Options{Relays: true},
			Victim: (*harness.Cluster).Leader, Inject: isolate, Heal: reconnect,
		},
		{
			Name: "disk-error", Description: "leader's log disk returns errors", Duration: downtime,
			Limit: Limit{P50: 100 * time.Millisecond, Max: time.Second}, Options: harness.Options{Faults: true},
			Victim: (*harness.Cluster).Leader, Inject: failDisk, Heal: replaceDisk,
		},
		{
			Name: "disk-hang", Description: "leader's log disk hangs, answers after 10 s", Duration: 10 * time.Second,
			Limit: Limit{P50: 2500 * time.Millisecond, Max: 4 * time.Second}, Options: harness.Options{Faults: true},
			Victim: (*harness.Cluster).Leader, Inject: hangDisk, Heal: resumeDisk,
		},
	}, diagnosticFaults()...)
}

// diagnosticFaults returns faults that isolate the effect of a single mechanism.
func diagnosticFaults() []Fault {
	return []Fault{
		{
			Name: "mute-leader", Description: "SIGKILL of a leader that has applied writes and sent no responses",
			Duration: downtime,
			Options:  harness.Options{Relays: true, Faults: true},
			Victim:   (*harness.Cluster).Leader, Inject: muteAndKill, Heal: restart,
		},
		{
			Name: "million-keys", Description: "control for backup: no fault, a million keys",
			Duration: 5 * time.Second,
			Options:  harness.Options{Keys: 1_000_000},
			Inject:   func(*harness.Cluster, *harness.Process) {}, Heal: func(*harness.Cluster, *harness.Process) {},
		},
		{
			Name: "backup", Description: "backup of a million keys from the leader to the disk of its log",
			Options: harness.Options{Keys: 1_000_000},
			Victim:  (*harness.Cluster).Leader,
			Inject:  func(_ *harness.Cluster, p *harness.Process) { p.Backup() },
			Heal:    func(*harness.Cluster, *harness.Process) {},
		},
	}
}

// Find returns the fault with the given name.
func Find(name string) (Fault, error) {
	var names []string
	for _, f := range Faults() {
		if f.Name == name {
			return f, nil
		}
		names = append(names, f.Name)
	}
	return Fault{}, fmt.Errorf("unknown fault %q: want one of %v", name, names)
}

func follower(c *harness.Cluster) *harness.Process { return c.Followers()[0] }

func kill(_ *harness.Cluster, p *harness.Process) { p.Kill() }

func killHost(_ *harness.Cluster, p *harness.Process) { p.KillHost() }

// restartWithFollowerDown kills a follower and then restarts the leader, so there is no majority
// until the leader is back.
func restartWithFollowerDown(c *harness.Cluster, p *harness.Process) {
	follower(c).Kill()
	p.Kill()
	p.Start()
}

// killMajority kills p and a follower, leaving one of the three nodes running.
func killMajority(c *harness.Cluster, p *harness.Process) {
	follower(c).Kill()
	p.Kill()
}

// startAll starts all nodes that are down.
func startAll(c *harness.Cluster, _ *harness.Process) {
	for _, p := range c.Nodes {
		if !p.Running() {
			restart(c, p)
		}
	}
}

// startOneByOne restarts the killed follower, waits for an election, and then restarts the former
// leader.
func startOneByOne(c *harness.Cluster, old *harness.Process) {
	for _, p := range c.Nodes {
		if p != old && !p.Running() {
			p.Start()
		}
	}
	c.Leader()
	startAll(c, old)
}

func terminate(c *harness.Cluster, p *harness.Process) {
	if code := p.Stop(); code != 0 {
		c.T.Errorf("%s exited with code %d after SIGTERM, want 0", p.Name, code)
	}
}

func signal(s syscall.Signal) func(*harness.Cluster, *harness.Process) {
	return func(_ *harness.Cluster, p *harness.Process) { p.Signal(s) }
}

func resume(c *harness.Cluster, p *harness.Process) {
	p.Signal(syscall.SIGCONT)
	waitForRecovery(c, p)
}

func restart(c *harness.Cluster, p *harness.Process) {
	if c.Net != nil {
		c.Net.Heal()
	}
	p.Start()
	waitForRecovery(c, p)
}

// waitForRecovery waits until every node is ready and p has caught up.
func waitForRecovery(c *harness.Cluster, p *harness.Process) {
	c.WaitReady()
	c.WaitCaughtUp(p)
}

func restartAll(c *harness.Cluster, _ *harness.Process) {
	for _, p := range c.Nodes {
		terminate(c, p)
		restart(c, p)
	}
}

// resize returns a function that scales the cluster to each of the sizes in turn.
func resize(sizes ...int) func(*harness.Cluster, *harness.Process) {
	return func(c *harness.Cluster, _ *harness.Process) {
		for _, n := range sizes {
			c.Resize(n)
		}
	}
}

func isolate(c *harness.Cluster, p *harness.Process) { c.Net.Sever(c.Net.NodeLinks(p.Name)...) }

func reconnect(c *harness.Cluster, p *harness.Process) {
	waitForNewLeader(c, p)
	c.Net.Heal()
	waitForRecovery(c, p)
}

// waitForNewLeader waits until a node other than p is the leader. This ensures that the fault
// actually took effect.
func waitForNewLeader(c *harness.Cluster, p *harness.Process) {
	harness.Eventually(c.T, "a leader other than "+p.Name, func() error {
		if c.Leader() == p {
			return errors.New("the leader has not changed, so the fault had no effect")
		}
		return nil
	})
}

// failDisk makes p's disk return errors and checks that p exits with status 1.
func failDisk(c *harness.Cluster, p *harness.Process) {
	p.InjectFault("error")
	harness.Eventually(c.T, p.Name+" to exit after the disk failure", func() error {
		if p.Running() {
			return errors.New("still running")
		}
		return nil
	})
	if code := p.Wait(); code != 1 {
		c.T.Errorf("%s exited with code %d after the disk failure, want 1", p.Name, code)
	}
}

func replaceDisk(c *harness.Cluster, p *harness.Process) {
	p.HealFaults()
	restart(c, p)
}

func hangDisk(_ *harness.Cluster, p *harness.Process) { p.InjectFault("hang") }

func resumeDisk(c *harness.Cluster, p *harness.Process) {
	waitForNewLeader(c, p)
	p.HealFaults()
	waitForRecovery(c, p)
}

// muteAndKill drops the leader's responses, lets it apply a few writes, and then kills it. This
// forces the balancer to retry writes that the next leader has already applied.
func muteAndKill(c *harness.Cluster, p *harness.Process) {
	c.Net.Sever(relay.Link{From: p.Name, To: relay.Clients})
	before, err := c.Role(p)
	if err != nil {
		c.T.Fatal(err)
	}

	harness.Eventually(c.T, "the muted leader to apply writes", func() error {
		now, err := c.Role(p)
		if err != nil {
			return err
		}
		if now.Applied < before.Applied+3 {
			return fmt.Errorf("applied index = %d, want at least %d", now.Applied, before.Applied+3)
		}
		return nil
	})
	p.Kill()
}
