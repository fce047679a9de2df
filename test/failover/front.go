package failover

import (
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"github.com/dengine/dengine/test/harness"
)

// Front is the way from the clients to a cluster: dengine-lb, a proxy of another project, no proxy,
// or etcd's client with a cluster of etcd.
//
// In Run, FILE stands for the path of the configuration, and DIR for a directory that the program may write to.
type Front struct {
	Name        string
	What        string   // description for people
	Label       string   // short description, for charts
	Program     string   // the proxy of another project, if any
	VersionArgs []string // arguments that print the version
	File        string   // path of the configuration in the repository
	Run         []string // arguments
	NodeArgs    []string // more flags for every member of the cluster
	TLS         bool     // all programs of the cluster use TLS, clients too
	IsDirect    bool     // the clients connect to a follower, without a proxy
	IsEtcd      bool
}

// Fronts returns what "make failover" measures, dengine-lb first.
func Fronts() []Front {
	return []Front{
		{Name: "dengine", What: "dengine-lb", Label: "dengine-lb"},
		{Name: "dengine-tls", What: "dengine-lb, TLS on all connections", Label: "dengine-lb with TLS", TLS: true},
		{Name: "dengine-node", What: "a follower, without a balancer", Label: "a follower, no balancer", IsDirect: true},
		{
			Name: "haproxy-best", What: "HAProxy, our best configuration", Label: "HAProxy, best",
			Program: "haproxy", VersionArgs: []string{"-v"},
			File: "deploy/proxies/haproxy.cfg", Run: []string{"-f", "FILE"},
		},
		{
			Name: "haproxy-plain", What: "HAProxy, plain configuration", Label: "HAProxy, plain",
			Program: "haproxy", VersionArgs: []string{"-v"},
			File: "testdata/haproxy.cfg", Run: []string{"-f", "FILE"},
		},
		{
			Name: "caddy", What: "Caddy, lb_try_duration", Label: "Caddy",
			Program: "caddy", VersionArgs: []string{"version"},
			File: "deploy/proxies/Caddyfile", Run: []string{"run", "--adapter", "caddyfile", "--config", "FILE"},
		},
		{Name: "etcd", What: "etcd and its client", Label: "etcd", IsEtcd: true},
		// By default, both systems wait for a silent leader for up to a second. These two have a tenth of that.
		{
			Name: "etcd-100ms", What: "etcd and its client, election timeout of 100 ms", Label: "etcd, timeout 100 ms", IsEtcd: true,
			NodeArgs: []string{"--heartbeat-interval", "10", "--election-timeout", "100"},
		},
		{
			Name: "dengine-100ms", What: "dengine-lb, heartbeat timeout of 100 ms", Label: "dengine-lb, timeout 100 ms",
			NodeArgs: []string{"--heartbeat-timeout", "100ms"},
		},
	}
}

// Rival reports whether the front is a program of another project.
func (f Front) Rival() bool { return f.Program != "" || f.IsEtcd }

// IsProxy reports whether the front is a proxy in front of dengine nodes with their default timeouts.
func (f Front) IsProxy() bool { return !f.IsDirect && !f.IsEtcd && f.NodeArgs == nil }

// Measures reports whether a fault is measured through the front.
func (f Front) Measures(fault Fault) bool {
	switch {
	case f.TLS && fault.Needs.Relays: // see harness.Options.Relays
		return false
	case !f.IsProxy():
		return fault.Scope >= AllFronts
	case f.Rival() || f.TLS:
		return fault.Scope >= AllProxies
	}
	return true
}

// Version returns the version of a rival, or an error if it is not installed. It returns "" for
// dengine. root is the directory of the repository.
func (f Front) Version(root string) (string, error) {
	switch {
	case f.IsEtcd:
		return etcdVersion(root)
	case f.Rival():
		return harness.Version(f.Program, f.VersionArgs...)
	}
	return "", nil
}

// Start runs the proxy of another project until the test ends, and returns the address for clients. The configuration is
// the file in the repository at root, with the ports of c. For dengine-lb, Start returns the address of c's balancer.
func (f Front) Start(t harness.T, c *harness.Cluster, root string) string {
	t.Helper()
	if !f.Rival() {
		return c.Front
	}
	path, err := harness.Find(f.Program)
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(root, f.File))
	if err != nil {
		t.Fatal(err)
	}
	addr, dir := harness.FreePorts(t, 1)[0], t.TempDir()
	file := filepath.Join(dir, filepath.Base(f.File))
	if err := os.WriteFile(file, WithPorts(text, c, addr), 0o600); err != nil {
		t.Fatal(err)
	}
	paths := strings.NewReplacer("FILE", file, "DIR", dir)
	var args []string
	for _, a := range f.Run {
		args = append(args, paths.Replace(a))
	}
	harness.Foreign(t, dir, path, args)
	harness.AwaitPort(t, f.Program, addr)
	return addr
}

var samplePort = regexp.MustCompile(`\b(808[0-3]|908[1-3]|1000[1-3])\b`)

// WithPorts replaces the ports in a sample file by those of a cluster, and 8080 by the port of front.
func WithPorts(text []byte, c *harness.Cluster, front string) []byte {
	ports := map[string]string{"8080": port(front)}
	for i, p := range c.Nodes {
		ports[strconv.Itoa(8081+i)] = port(p.Known.HTTP)
		ports[strconv.Itoa(9081+i)] = port(p.Known.Raft)
		ports[strconv.Itoa(10001+i)] = port(p.Known.Health)
	}
	return samplePort.ReplaceAllFunc(text, func(b []byte) []byte { return []byte(ports[string(b)]) })
}

func port(addr string) string {
	_, port, err := net.SplitHostPort(addr)
	if err != nil { // the harness has created the address
		panic(err)
	}
	return port
}
