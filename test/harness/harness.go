// Package harness runs clusters of real dengine processes for tests and benchmarks. It builds the
// binaries, allocates ports and directories, signals processes by PID and cleans everything up
// afterwards.
package harness

import (
	"bufio"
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
	"github.com/dengine/dengine/test/netfault"
)

// WaitTimeout is how long tests wait for a condition to become true. It is deliberately generous to
// avoid flakes on busy machines.
const WaitTimeout = 60 * time.Second

// Options configures a test cluster.
type Options struct {
	Nodes        int      // defaults to 3
	NoLB         bool     // don't start a balancer
	NodeArgs     []string // extra flags for every node
	NodeEnv      []string // extra NAME=value environment variables for every node
	LBArgs       []string // extra flags for the balancer
	Keys         int      // number of 100-byte entries to preload
	MaxOpenFiles int      // per process; if zero, the limit is inherited

	// Faults builds the programs with the "faults" tag, which enables Process.InjectFault and the
	// test-only flags in node/internal/command/settings_faults.go.
	Faults bool

	// Bank runs test/bank instead of dengine-node. It serves application routes in addition to /kv.
	Bank bool

	// TLS issues a certificate to every process. The processes use TLS to talk to each other, but
	// still accept plaintext connections.
	TLS bool

	// Relays routes all connections to the nodes, including the balancer's, through Cluster.Net
	// so that they can be cut or delayed. With TLS, the relays cannot identify the calling node, so
	// links between nodes cannot be cut.
	Relays bool

	// RoundTrip is the round-trip time of all connections to the nodes. It requires Relays. See
	// netfault.Network.SetRoundTrip.
	RoundTrip time.Duration

	// Guests lists the names of extra nodes that are allocated ports but are not cluster members.
	// Use Process.Configure to set them up. If Relays is set, a guest's advertised addresses are
	// unreachable until Network.Redirect is called.
	Guests []string

	// Programs is the directory containing the binaries to run, which may be from a different
	// revision. If empty, they are built from the current source.
	Programs string

	// NewDisk creates the disk for a node's data directory. If nil, a temporary directory is used.
	NewDisk func(T) Disk
}

// A Disk is a file system dedicated to one node. See package powerdisk for an implementation.
type Disk interface {
	Path() string // returns the mount point
}

// A Cluster is a set of node processes and an optional balancer.
type Cluster struct {
	T        T
	Nodes    []*Process
	Guests   []*Process
	Net      *netfault.Network // nil unless Options.Relays is set
	LB       *Process          // nil if Options.NoLB is set
	Frontend string            // the balancer's client-facing host:port
	Admin    string            // the balancer's admin host:port
	TLS      *tls.Config       // for the balancer's clients; nil unless Options.TLS is set
	Certs    string            // certificate directory; empty unless Options.TLS is set

	client *http.Client
	store  *certs.Store // provides the trusted CAs

	removed []*Process // nodes that were removed from the cluster and stopped
}

// Start starts a cluster and waits until all nodes agree on a leader and the balancer is ready.
func Start(t T, o Options) *Cluster {
	t.Helper()
	c := Prepare(t, o)
	if o.Keys > 0 {
		c.Nodes[0].preload(o.Keys)
	}

	for _, p := range c.All() {
		if !slices.Contains(c.Guests, p) {
			p.Start()
		}
	}

	c.WaitReady()
	if o.Keys > 0 {
		c.waitForVoters()
	}
	return c
}

// Prepare sets up a cluster without starting any of its processes.
func Prepare(t T, o Options) *Cluster {
	t.Helper()
	if o.Nodes == 0 {
		o.Nodes = 3
	}
	if Race {
		// The race detector slows everything down about tenfold, so an election can exceed the
		// default hold timeout.
		o.LBArgs = append([]string{"--hold-timeout", "40s"}, o.LBArgs...)
	}

	build := releaseBuild
	if o.Faults {
		build = faultsBuild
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
		Timeout:   WaitTimeout,
		Transport: &http.Transport{MaxIdleConnsPerHost: 64},
	}}

	ports := FreePorts(t, 3*o.Nodes+2)
	dir := t.TempDir()
	newNode := func(name string, ports []string) *Process {
		return &Process{
			Name: name, HTTP: ports[0], Health: ports[1], Raft: ports[2], Dir: filepath.Join(dir, name),
			t: t, path: filepath.Join(bin, program), env: append(os.Environ(), o.NodeEnv...), extraArgs: o.NodeArgs,
		}
	}
	for i := range o.Nodes {
		c.Nodes = append(c.Nodes, newNode(fmt.Sprintf("n%d", i+1), ports[3*i:]))
	}
	if o.NewDisk != nil {
		for _, p := range c.Nodes {
			p.Disk = o.NewDisk(t)
			p.Dir = filepath.Join(p.Disk.Path(), p.Name)
		}
	}
	for _, name := range o.Guests {
		c.Guests = append(c.Guests, newNode(name, FreePorts(t, 3)))
	}
	c.assignAddresses(t, o)

	var backends []string
	for _, p := range c.Nodes {
		backends = append(backends, "--backend", fmt.Sprintf("id=%s,http=%s,health=%s", p.Name, p.Advertised.HTTP, p.Advertised.Health))
	}
	for _, p := range c.Nodes {
		p.Configure(p.Name, c.Advertised()...)
	}
	if !o.NoLB {
		c.Frontend, c.Admin = ports[3*o.Nodes], ports[3*o.Nodes+1]
		c.LB = &Process{Name: "lb", HTTP: c.Frontend, Health: c.Admin, t: t, path: filepath.Join(bin, "dengine-lb")}
		c.LB.args = append([]string{"--listen", c.Frontend, "--admin-listen", c.Admin}, append(backends, o.LBArgs...)...)
	}

	for _, p := range c.All() {
		p.maxOpenFiles = o.MaxOpenFiles
	}
	if o.TLS {
		c.enableTLS(filepath.Join(dir, "certs"))
	}

	t.Cleanup(c.shutdown)
	return c
}

// shutdown kills all processes and prints their logs if the test failed.
func (c *Cluster) shutdown() {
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

// Addresses holds a node's name and the addresses at which peers, clients and the balancer reach
// it.
type Addresses struct{ Name, Raft, HTTP, Health string }

// assignAddresses sets each node's advertised addresses. These are its listen addresses, or its
// relays' addresses if Options.Relays is set.
func (c *Cluster) assignAddresses(t T, o Options) {
	t.Helper()
	all := slices.Concat(c.Nodes, c.Guests)
	if !o.Relays {
		for _, p := range all {
			p.Advertised = Addresses{p.Name, p.Raft, p.HTTP, p.Health}
		}
		return
	}

	ports := FreePorts(t, 3*len(all))
	c.Net = netfault.New(func(node string) bool {
		return slices.ContainsFunc(all, func(p *Process) bool { return p.Name == node && p.wasKilled() })
	})
	if o.TLS {
		c.Net.ReadCaller = func(*bufio.Reader) (string, error) { return "an unknown node", nil }
	}
	if o.RoundTrip > 0 {
		c.Net.SetRoundTrip(o.RoundTrip)
	}

	for i, p := range all {
		p.Advertised = Addresses{p.Name, ports[3*i], ports[3*i+1], ports[3*i+2]}
		target := Addresses{Raft: p.Raft, HTTP: p.HTTP, Health: p.Health}
		if i >= len(c.Nodes) {
			target = Addresses{}
		}
		c.Net.Add(p.Name, "", p.Advertised.Raft, target.Raft)
		c.Net.Add(p.Name, relay.Clients, p.Advertised.HTTP, target.HTTP)
		c.Net.Add(p.Name, relay.Probers, p.Advertised.Health, target.Health)
	}
}

// Advertised returns every node's advertised addresses.
func (c *Cluster) Advertised() []Addresses {
	var out []Addresses
	for _, p := range c.Nodes {
		out = append(out, p.Advertised)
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

// Leader waits for a node to report that it is the primary, and returns it. If several do, the one
// with the highest term wins.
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

// Followers returns all running nodes other than the leader.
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

// WaitReady waits until all running nodes agree on a leader and the balancer, if running, is ready.
func (c *Cluster) WaitReady() {
	c.T.Helper()
	Eventually(c.T, "the cluster to be ready", func() error {
		leader := ""
		if !slices.ContainsFunc(c.Nodes, (*Process).Running) {
			lines := strings.Split(strings.TrimSpace(c.Nodes[0].Log()), "\n")
			c.T.Fatalf("no nodes are running; %s's last log line: %s", c.Nodes[0].Name, lines[len(lines)-1])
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
				return fmt.Errorf("node is not ready or disagrees about the leader: %+v", r)
			}
			leader = r.Leader.ID
		}

		if c.LB == nil || !c.LB.Running() {
			return nil
		}
		if resp, err := c.Try("GET", "http://"+c.Admin+healthcheck.PathReady, ""); err != nil || resp.Status != 200 {
			return fmt.Errorf("balancer is not ready: %+v, %w", resp, err)
		}
		return nil
	})
}

// Within reports whether done returns true before the timeout expires. It polls with backoff, since
// each call to done often queries several processes.
func Within(timeout time.Duration, done func() bool) bool {
	const minInterval, maxInterval = 10 * time.Millisecond, 50 * time.Millisecond
	start := time.Now()
	for !done() {
		waited := time.Since(start)
		if waited > timeout {
			return false
		}
		time.Sleep(min(max(waited/10, minInterval), maxInterval))
	}
	return true
}

// Eventually polls check until it returns nil. If that takes longer than WaitTimeout, it fails the
// test with the last error.
func Eventually(t T, what string, check func() error) {
	t.Helper()
	var err error
	if !Within(WaitTimeout, func() bool { err = check(); return err == nil }) {
		t.Fatalf("waited %v for %s: %v", WaitTimeout, what, err)
	}
}
