// Package harness runs clusters of the real programs for tests and benchmarks. It builds the programs, assigns ports
// and directories, sends signals by process id, and stops everything at the end.
package harness

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/network/relay"
	"github.com/dengine/dengine/internal/security/certs"
)

// Patience is the time limit for conditions that must become true. It is long, so that a busy machine does not reach
// it.
const Patience = 60 * time.Second

// Options describe the cluster to start.
type Options struct {
	Nodes    int      // 0: 3 nodes
	NoLB     bool     // start no balancer
	NodeArgs []string // more flags for every node
	NodeEnv  []string // more environment for every node, as NAME=value
	LBArgs   []string // more flags for the balancer
	Keys     int      // initial number of keys, of 100 bytes each
	Files    int      // limit of open files for each program; 0: the limit of this process
	// Faults builds the programs with the tag faults: tests can cause faults in the nodes (see Fault), and the nodes
	// have flags that only tests need (node/internal/command/settings_faults.go).
	Faults bool
	// Bank runs test/bank instead of dengine-node. It has routes of its own, and /kv is open.
	Bank bool
	// TLS gives certificates to all programs. They accept TLS and plain connections, and use TLS between each other.
	TLS bool
	// Relays routes all connections to nodes, also those of the balancer, through a relay.Network, which can cut and
	// delay them.
	// It does not work with TLS, because a relay reads the name of the calling node from each connection.
	Relays bool
	// Guests names additional node processes that are not members. Each has ports of its own. With Relays, its
	// addresses lead nowhere until Network.Redirect is called. Process.Settings configures a guest.
	Guests []string
	// Programs is the directory of the programs to run, which may be of another revision. Empty: those of this revision.
	Programs string
	// NewDisk returns the disk for a node's data directory. nil: all nodes use a temporary directory.
	NewDisk func(T) Disk
}

// Disk is a file system that belongs to one node, such as that of package powerdisk.
type Disk interface {
	Path() string // where it is mounted
}

// Cluster is a running cluster.
type Cluster struct {
	T      T
	Nodes  []*Process
	Guests []*Process
	Net    *relay.Network // nil without Options.Relays
	LB     *Process       // nil with Options.NoLB
	Front  string         // the balancer's host:port
	Admin  string         // the balancer's admin address, host:port
	TLS    *tls.Config    // for clients of the balancer; nil without Options.TLS
	Certs  string         // directory of certs.Issue; empty without Options.TLS
	client *http.Client
	store  *certs.Store // the CAs for TLS

	removed []*Process // former members, which have ended
}

// Start starts a cluster and waits until it serves: all nodes follow one leader, and the balancer is ready.
func Start(t T, o Options) *Cluster {
	t.Helper()
	c := Prepare(t, o)
	if o.Keys > 0 {
		c.Nodes[0].fill(o.Keys)
	}
	for _, p := range c.All() {
		if !slices.Contains(c.Guests, p) {
			p.Start()
		}
	}
	c.WaitReady()
	if o.Keys > 0 {
		c.waitVoters()
	}
	return c
}

// Prepare creates the processes of a cluster, and starts none.
func Prepare(t T, o Options) *Cluster {
	t.Helper()
	if o.Nodes == 0 {
		o.Nodes = 3
	}
	if Race { // the programs are about ten times slower, so an election may take longer than the default hold-timeout
		o.LBArgs = append([]string{"--hold-timeout", "40s"}, o.LBArgs...)
	}
	build := shipped
	if o.Faults {
		build = faulty
	}
	bin := o.Programs
	if bin == "" {
		bin = build.programs(t)
	}
	program := "dengine-node"
	if o.Bank {
		program = "bank"
		o.NodeArgs = append([]string{"--kv-api"}, o.NodeArgs...)
	}
	c := &Cluster{T: t, client: &http.Client{
		Timeout:   Patience,
		Transport: &http.Transport{MaxIdleConnsPerHost: 64},
	}}
	ports := FreePorts(t, 3*o.Nodes+2)
	dir := t.TempDir()
	add := func(name string, ports []string) *Process {
		return &Process{
			Name: name, HTTP: ports[0], Health: ports[1], Raft: ports[2], Dir: filepath.Join(dir, name),
			t: t, path: filepath.Join(bin, program), env: append(os.Environ(), o.NodeEnv...), extra: o.NodeArgs,
		}
	}
	for i := range o.Nodes {
		c.Nodes = append(c.Nodes, add(fmt.Sprintf("n%d", i+1), ports[3*i:]))
	}
	if o.NewDisk != nil {
		for _, p := range c.Nodes {
			p.Disk = o.NewDisk(t)
			p.Dir = filepath.Join(p.Disk.Path(), p.Name)
		}
	}
	for _, name := range o.Guests {
		c.Guests = append(c.Guests, add(name, FreePorts(t, 3)))
	}
	c.assignAddresses(t, o)
	var backends []string
	for _, p := range c.Nodes {
		backends = append(backends, "--backend", fmt.Sprintf("id=%s,http=%s,health=%s", p.Name, p.Known.HTTP, p.Known.Health))
	}
	for _, p := range c.Nodes {
		p.Settings(p.Name, c.Known()...)
	}
	if !o.NoLB {
		c.Front, c.Admin = ports[3*o.Nodes], ports[3*o.Nodes+1]
		c.LB = &Process{Name: "lb", HTTP: c.Front, Health: c.Admin, t: t, path: filepath.Join(bin, "dengine-lb")}
		c.LB.args = append([]string{"--listen", c.Front, "--admin-listen", c.Admin}, append(backends, o.LBArgs...)...)
	}
	for _, p := range c.All() {
		p.files = o.Files
	}
	if o.TLS {
		c.certify(filepath.Join(dir, "certs"))
	}
	t.Cleanup(c.end)
	return c
}

// end kills all processes, and prints their logs if the test has failed.
func (c *Cluster) end() {
	c.client.CloseIdleConnections()
	for _, p := range append(c.All(), c.removed...) {
		p.Kill()
		if strings.Contains(p.Log(), raceReport) {
			c.T.Errorf("%s has a data race", p.Name)
		}
		p.showLog()
	}
	if c.Net != nil {
		c.Net.Close()
	}
}

// Addresses are the addresses under which other nodes, clients and the balancer know a node.
type Addresses struct{ Name, Raft, HTTP, Health string }

// assignAddresses sets the known addresses of all nodes: those on which they listen, or with Options.Relays those of
// the relays.
func (c *Cluster) assignAddresses(t T, o Options) {
	t.Helper()
	all := slices.Concat(c.Nodes, c.Guests)
	if !o.Relays {
		for _, p := range all {
			p.Known = Addresses{p.Name, p.Raft, p.HTTP, p.Health}
		}
		return
	}
	if o.TLS {
		t.Fatal("Options.Relays does not work with Options.TLS: a relay cannot read which node calls")
	}
	ports := FreePorts(t, 3*len(all))
	c.Net = relay.New(func(node string) bool {
		return slices.ContainsFunc(all, func(p *Process) bool { return p.Name == node && p.wasKilled() })
	})
	for i, p := range all {
		p.Known = Addresses{p.Name, ports[3*i], ports[3*i+1], ports[3*i+2]}
		to := Addresses{Raft: p.Raft, HTTP: p.HTTP, Health: p.Health}
		if i >= len(c.Nodes) {
			to = Addresses{}
		}
		c.Net.Add(p.Name, "", p.Known.Raft, to.Raft)
		c.Net.Add(p.Name, relay.Clients, p.Known.HTTP, to.HTTP)
		c.Net.Add(p.Name, relay.Probers, p.Known.Health, to.Health)
	}
}

// Known returns the known addresses of all nodes.
func (c *Cluster) Known() []Addresses {
	var out []Addresses
	for _, p := range c.Nodes {
		out = append(out, p.Known)
	}
	return out
}

// All returns the nodes, the guests and the balancer.
func (c *Cluster) All() []*Process {
	all := slices.Concat(c.Nodes, c.Guests)
	if c.LB != nil {
		all = append(all, c.LB)
	}
	return all
}

// Leader waits until a node answers /primary with 200, and returns the node with the newest term that does.
func (c *Cluster) Leader() *Process {
	c.T.Helper()
	var leader *Process
	Eventually(c.T, "a leader", func() error {
		var term uint64
		leader = nil
		for _, p := range c.Nodes {
			if !p.Running() {
				continue
			}
			if r, err := c.Role(p); err == nil && r.Primary && r.Term >= term {
				leader, term = p, r.Term
			}
		}
		if leader == nil {
			return fmt.Errorf("no node is primary")
		}
		return nil
	})
	return leader
}

// Followers returns the running nodes except the leader.
func (c *Cluster) Followers() []*Process {
	c.T.Helper()
	leader := c.Leader()
	var out []*Process
	for _, p := range c.Nodes {
		if p != leader && p.Running() {
			out = append(out, p)
		}
	}
	return out
}

// WaitReady waits until all running nodes follow one leader, and the balancer is ready if it runs.
func (c *Cluster) WaitReady() {
	c.T.Helper()
	Eventually(c.T, "a cluster that serves", func() error {
		leader := ""
		if !slices.ContainsFunc(c.Nodes, (*Process).Running) {
			lines := strings.Split(strings.TrimSpace(c.Nodes[0].Log()), "\n")
			c.T.Fatalf("no node runs; last log line of %s: %s", c.Nodes[0].Name, lines[len(lines)-1])
		}
		for _, p := range c.Nodes {
			if !p.Running() {
				continue
			}
			r, err := c.Role(p)
			if err != nil {
				return err
			}
			if !r.Ready || r.Leader.ID == "" || (leader != "" && r.Leader.ID != leader) {
				return fmt.Errorf("%+v", r)
			}
			leader = r.Leader.ID
		}
		if c.LB == nil || !c.LB.Running() {
			return nil
		}
		if a, err := c.Try("GET", "http://"+c.Admin+healthcheck.PathReady, ""); err != nil || a.Status != 200 {
			return fmt.Errorf("balancer: %+v, %w", a, err)
		}
		return nil
	})
}

// Within polls done until it returns true, and reports whether that happened within the limit. The pauses grow with the
// wait, because a poll often costs requests to several programs.
func Within(limit time.Duration, done func() bool) bool {
	const minPause, maxPause = 10 * time.Millisecond, 50 * time.Millisecond
	began := time.Now()
	for !done() {
		waited := time.Since(began)
		if waited > limit {
			return false
		}
		time.Sleep(min(max(waited/10, minPause), maxPause))
	}
	return true
}

// Eventually polls check until it returns nil. After Patience, the test fails with the last error.
func Eventually(t T, what string, check func() error) {
	t.Helper()
	var err error
	if !Within(Patience, func() bool { err = check(); return err == nil }) {
		t.Fatalf("waited %v for %s: %v", Patience, what, err)
	}
}
