package failover

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/test/harness"
)

// Fault is a fault that can be caused in a cluster, and removed.
type Fault struct {
	Name     string
	What     string // description for people
	Attempts int    // default number of attempts
	Limit    Limit
	Scope    Scope
	Extra    bool            // measure it only if the command line names it
	Needs    harness.Options // options of the cluster; with Bank, the load uses the bank's routes
	Lasts    time.Duration   // time between Strike and Heal
	// FromHeal measures stalls from the start of Heal. It is for faults that leave no majority.
	FromHeal bool

	Victim func(*harness.Cluster) *harness.Process // nil: the fault has no single victim
	Strike func(*harness.Cluster, *harness.Process)
	Heal   func(*harness.Cluster, *harness.Process) // returns when the cluster is complete again
}

// Scope says through which fronts a fault is measured. Each scope includes the previous one.
type Scope int

// The scopes.
const (
	OwnBalancer Scope = iota // only dengine-lb
	AllProxies               // also with TLS, and through the proxies of other projects
	// AllFronts is for faults whose Strike needs only the process or the links of the leader, so that it works with etcd.
	AllFronts
)

// Limit is the longest stall that is acceptable. 0 means no limit.
type Limit struct {
	P50, Max     time.Duration
	AboveControl time.Duration // limit of how much longer the longest stall may be than that of the control
}

// Control is the name of the control, in which no fault is caused.
const Control = "none"

// down is the time between the end of a process and its next start.
const down = time.Second

// majorityLimit is the longest acceptable stall after a majority runs again.
const majorityLimit = 500 * time.Millisecond

// Faults returns all faults, the control first.
func Faults() []Fault {
	silenceLimit := Limit{P50: 400 * time.Millisecond, Max: time.Second}
	return append([]Fault{
		{
			Name: Control, What: "control, no fault", Attempts: 20, Scope: AllFronts, Lasts: down,
			Strike: func(*harness.Cluster, *harness.Process) {}, Heal: func(*harness.Cluster, *harness.Process) {},
		},
		{
			Name: "kill-leader", What: "SIGKILL of the leader", Attempts: 50, Scope: AllFronts, Lasts: down,
			Limit:  Limit{P50: 40 * time.Millisecond, Max: 250 * time.Millisecond},
			Victim: (*harness.Cluster).Leader, Strike: kill, Heal: restart,
		},
		{
			Name: "kill-bank", What: "SIGKILL of the leader, routes of a bank", Attempts: 20, Scope: AllProxies, Lasts: down,
			Needs:  harness.Options{Bank: true},
			Victim: (*harness.Cluster).Leader, Strike: kill, Heal: restart,
		},
		{
			Name: "term-leader", What: "SIGTERM of the leader", Attempts: 50, Scope: AllFronts, Lasts: down,
			Limit:  Limit{P50: 20 * time.Millisecond, Max: 150 * time.Millisecond},
			Victim: (*harness.Cluster).Leader, Strike: terminate, Heal: restart,
		},
		{
			Name: "stop-leader", What: "SIGSTOP of the leader, SIGCONT after 10 s", Attempts: 20, Scope: AllFronts, Lasts: 10 * time.Second,
			Limit:  silenceLimit,
			Victim: (*harness.Cluster).Leader, Strike: signal(syscall.SIGSTOP), Heal: resume,
		},
		{
			Name: "dead-host", What: "the leader's host dies, and is back after 10 s", Attempts: 10, Scope: AllFronts, Lasts: 10 * time.Second,
			Limit:  silenceLimit,
			Victim: (*harness.Cluster).Leader, Strike: killHost, Heal: restart,
		},
		{
			Name: "kill-follower", What: "SIGKILL of a follower", Attempts: 20, Scope: AllProxies, Lasts: down,
			Limit:  Limit{AboveControl: 50 * time.Millisecond},
			Victim: follower, Strike: kill, Heal: restart,
		},
		{
			Name: "restart-leader", What: "the leader restarts while another node is down", Attempts: 20, Lasts: down,
			Limit:  Limit{P50: majorityLimit},
			Victim: (*harness.Cluster).Leader, Strike: restartAlone, Heal: startAll,
		},
		{
			Name: "majority-returns", What: "a majority returns after the leader and a follower were killed", Attempts: 20, Lasts: 2 * down, FromHeal: true,
			Limit:  Limit{P50: majorityLimit},
			Victim: (*harness.Cluster).Leader, Strike: killTwo, Heal: startOneByOne,
		},
		{
			Name: "rolling", What: "every node restarted, one after the other", Attempts: 10,
			Limit:  Limit{Max: 150 * time.Millisecond},
			Strike: func(*harness.Cluster, *harness.Process) {}, Heal: restartAll,
		},
		{
			Name: "grow", What: "members added and removed: 1, 3, 5, 7 and 3 nodes", Attempts: 3,
			Limit: Limit{P50: 150 * time.Millisecond}, Needs: harness.Options{Nodes: 1},
			Strike: func(*harness.Cluster, *harness.Process) {}, Heal: resize(1, 3, 5, 7, 3),
		},
		{
			Name: "cut-leader", What: "leader cut off from followers and clients for 5 s", Attempts: 10, Scope: AllFronts, Lasts: 5 * time.Second,
			Limit: silenceLimit, Needs: harness.Options{Relays: true},
			Victim: (*harness.Cluster).Leader, Strike: cutOff, Heal: reconnect,
		},
		{
			Name: "disk-error", What: "leader's log disk returns errors", Attempts: 10, Lasts: down,
			Limit: Limit{P50: 100 * time.Millisecond, Max: time.Second}, Needs: harness.Options{Faults: true},
			Victim: (*harness.Cluster).Leader, Strike: diskError, Heal: replaceDisk,
		},
		{
			Name: "disk-hang", What: "leader's log disk hangs, answers after 10 s", Attempts: 10, Lasts: 10 * time.Second,
			Limit: Limit{P50: 2500 * time.Millisecond, Max: 4 * time.Second}, Needs: harness.Options{Faults: true},
			Victim: (*harness.Cluster).Leader, Strike: diskHang, Heal: diskAnswers,
		},
	}, extras()...)
}

// extras returns faults that show the effect of a single mechanism.
func extras() []Fault {
	return []Fault{
		{
			Name: "mute-leader", What: "SIGKILL of a leader that has applied writes and sent no responses", Attempts: 10, Lasts: down, Extra: true,
			Needs:  harness.Options{Relays: true, Faults: true},
			Victim: (*harness.Cluster).Leader, Strike: muteAndKill, Heal: restart,
		},
		{
			Name: "million-keys", What: "control for backup: no fault, a million keys", Attempts: 5, Lasts: 5 * time.Second, Extra: true,
			Needs:  harness.Options{Keys: 1_000_000},
			Strike: func(*harness.Cluster, *harness.Process) {}, Heal: func(*harness.Cluster, *harness.Process) {},
		},
		{
			Name: "backup", What: "backup of a million keys from the leader to the disk of its log", Attempts: 5, Extra: true,
			Needs:  harness.Options{Keys: 1_000_000},
			Victim: (*harness.Cluster).Leader, Strike: func(_ *harness.Cluster, p *harness.Process) { p.Backup() }, Heal: func(*harness.Cluster, *harness.Process) {},
		},
	}
}

// Find returns the fault with a name.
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

// restartAlone restarts the leader at once while a follower is down: the two others are needed for a majority.
func restartAlone(c *harness.Cluster, p *harness.Process) {
	follower(c).Kill()
	p.Kill()
	p.Start()
}

// killTwo leaves one node of three.
func killTwo(c *harness.Cluster, p *harness.Process) {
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

// startOneByOne starts the follower that was killed. When the cluster has a leader, it starts the former leader too.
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
		c.T.Errorf("%s exits with code %d after SIGTERM", p.Name, code)
	}
}

func signal(s syscall.Signal) func(*harness.Cluster, *harness.Process) {
	return func(_ *harness.Cluster, p *harness.Process) { p.Signal(s) }
}

func resume(c *harness.Cluster, p *harness.Process) {
	p.Signal(syscall.SIGCONT)
	awaitComplete(c, p)
}

func restart(c *harness.Cluster, p *harness.Process) {
	if c.Net != nil {
		c.Net.Heal()
	}
	p.Start()
	awaitComplete(c, p)
}

// awaitComplete waits until all nodes serve, and p has applied all writes.
func awaitComplete(c *harness.Cluster, p *harness.Process) {
	c.WaitReady()
	c.WaitCaughtUp(p)
}

func restartAll(c *harness.Cluster, _ *harness.Process) {
	for _, p := range c.Nodes {
		terminate(c, p)
		restart(c, p)
	}
}

// resize changes the number of members to each size in turn.
func resize(sizes ...int) func(*harness.Cluster, *harness.Process) {
	return func(c *harness.Cluster, _ *harness.Process) {
		for _, n := range sizes {
			c.Resize(n)
		}
	}
}

func cutOff(c *harness.Cluster, p *harness.Process) { c.Net.Sever(c.Net.Around(p.Name)...) }

func reconnect(c *harness.Cluster, p *harness.Process) {
	awaitOtherLeader(c, p)
	c.Net.Heal()
	awaitComplete(c, p)
}

// awaitOtherLeader waits until a node other than p leads. Otherwise, a fault without an effect would look harmless.
func awaitOtherLeader(c *harness.Cluster, p *harness.Process) {
	harness.Eventually(c.T, "another leader than "+p.Name, func() error {
		if c.Leader() == p {
			return errors.New("it still leads: the fault has no effect")
		}
		return nil
	})
}

// diskError makes the node's disk fail. The node must exit with code 1.
func diskError(c *harness.Cluster, p *harness.Process) {
	p.Fault("error")
	harness.Eventually(c.T, p.Name+" to exit because its disk fails", func() error {
		if p.Running() {
			return errors.New("it still runs")
		}
		return nil
	})
	if code := p.Wait(); code != 1 {
		c.T.Errorf("%s exits with code %d when its disk fails, want 1", p.Name, code)
	}
}

func replaceDisk(c *harness.Cluster, p *harness.Process) {
	p.HealFaults()
	restart(c, p)
}

func diskHang(_ *harness.Cluster, p *harness.Process) { p.Fault("hang") }

func diskAnswers(c *harness.Cluster, p *harness.Process) {
	awaitOtherLeader(c, p)
	p.HealFaults()
	awaitComplete(c, p)
}

// muteAndKill kills the leader after it has applied writes whose responses do not arrive. The balancer then repeats
// these writes at a node that has applied them too.
func muteAndKill(c *harness.Cluster, p *harness.Process) {
	c.Net.Sever(relay.Link{From: p.Name, To: relay.Clients})
	before, err := c.Role(p)
	if err != nil {
		c.T.Fatal(err)
	}
	harness.Eventually(c.T, "writes without a response", func() error {
		now, err := c.Role(p)
		if err == nil && now.Applied < before.Applied+3 {
			err = fmt.Errorf("applied %d, was at %d", now.Applied, before.Applied)
		}
		return err
	})
	p.Kill()
}
