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

// A Frontend describes how clients reach a cluster: through dengine-lb, through a third-party
// proxy, directly, or through etcd's client in the case of an etcd cluster.
type Frontend struct {
	Name        string
	Description string
	Label       string // short description, for charts

	// These fields are only set for third-party proxies. In Args, FILE is replaced with the path of
	// the config file and DIR with a writable directory.
	Program     string
	VersionArgs []string // arguments that print the version
	ConfigFile  string   // relative to the repository root
	Args        []string
	TxRoutes    string // regular expression for the paths to add to HAProxy's list of HandleTx routes

	NodeArgs []string // extra flags for every cluster member
	TLS      bool     // use TLS on all connections, including from clients
	Direct   bool     // clients connect directly to a follower
	IsEtcd   bool

	// Programs is the directory of the binaries to run. For etcd, get it from BuildEtcd. For dengine, it
	// defaults to a build of the current source.
	Programs string
}

// Frontends returns the frontends that "make failover" measures, starting with dengine-lb.
func Frontends() []Frontend {
	return []Frontend{
		{Name: "dengine", Description: "dengine-lb", Label: "dengine-lb"},
		{Name: "dengine-tls", Description: "dengine-lb, TLS on all connections", Label: "dengine-lb with TLS", TLS: true},
		{Name: "dengine-node", Description: "a follower, without a balancer", Label: "a follower, no balancer", Direct: true},
		{
			Name: "haproxy-best", Description: "HAProxy, our best configuration", Label: "HAProxy, best",
			Program: "haproxy", VersionArgs: []string{"-v"},
			ConfigFile: "deploy/proxies/haproxy.cfg", Args: []string{"-f", "FILE"}, TxRoutes: "^/branches/",
		},
		{
			Name: "haproxy-plain", Description: "HAProxy, plain configuration", Label: "HAProxy, plain",
			Program: "haproxy", VersionArgs: []string{"-v"},
			ConfigFile: "testdata/haproxy.cfg", Args: []string{"-f", "FILE"},
		},
		{
			Name: "caddy", Description: "Caddy, lb_try_duration", Label: "Caddy",
			Program: "caddy", VersionArgs: []string{"version"},
			ConfigFile: "deploy/proxies/Caddyfile", Args: []string{"run", "--adapter", "caddyfile", "--config", "FILE"},
		},
		{Name: "etcd", Description: "etcd and its client", Label: "etcd", IsEtcd: true},
		// By default, both systems wait up to a second for an unresponsive leader. The next two
		// entries reduce that to 100 ms.
		{
			Name: "etcd-100ms", Description: "etcd and its client, election timeout of 100 ms",
			Label: "etcd, timeout 100 ms", IsEtcd: true,
			NodeArgs: []string{"--heartbeat-interval", "10", "--election-timeout", "100"},
		},
		{
			Name: "dengine-100ms", Description: "dengine-lb, heartbeat timeout of 100 ms", Label: "dengine-lb, timeout 100 ms",
			NodeArgs: []string{"--heartbeat-timeout", "100ms"},
		},
	}
}

// ThirdParty reports whether f is etcd or a third-party proxy.
func (f Frontend) ThirdParty() bool { return f.Program != "" || f.IsEtcd }

// IsProxy reports whether f is a proxy for dengine nodes that use the default timeouts.
func (f Frontend) IsProxy() bool { return !f.Direct && !f.IsEtcd && f.NodeArgs == nil }

// Supports reports whether fault should be measured with this frontend.
func (f Frontend) Supports(fault Fault) bool {
	switch {
	case f.TLS && fault.Options.Relays: // see harness.Options.Relays
		return false
	case !f.IsProxy():
		return fault.Scope >= AllFrontends
	case f.ThirdParty() || f.TLS:
		return fault.Scope >= AllProxies
	}
	return true
}

// Version returns the version of a third-party frontend, or an error if it is not installed. It
// returns "" for dengine. root is the repository root.
func (f Frontend) Version(root string) (string, error) {
	switch {
	case f.IsEtcd:
		return etcdVersion(root)
	case f.ThirdParty():
		return harness.Version(f.Program, f.VersionArgs...)
	}
	return "", nil
}

// Start runs a third-party proxy for the duration of the test and returns its address. The config
// file is read from the repository at root and rewritten to use c's ports. For dengine-lb, Start
// just returns the address of c's balancer.
func (f Frontend) Start(t harness.T, c *harness.Cluster, root string) string {
	t.Helper()
	if !f.ThirdParty() {
		return c.Frontend
	}

	path, err := harness.LookPath(f.Program)
	if err != nil {
		t.Fatal(err)
	}

	text, err := os.ReadFile(filepath.Join(root, f.ConfigFile))
	if err != nil {
		t.Fatal(err)
	}
	if f.TxRoutes != "" {
		const acl = "\n    acl deduplicates path_reg "
		text = []byte(strings.Replace(string(text), acl, acl+f.TxRoutes+acl, 1))
	}

	addr, dir := harness.FreePorts(t, 1)[0], t.TempDir()
	file := filepath.Join(dir, filepath.Base(f.ConfigFile))
	if err := os.WriteFile(file, WithPorts(text, c, addr), 0o600); err != nil {
		t.Fatal(err)
	}

	paths := strings.NewReplacer("FILE", file, "DIR", dir)
	var args []string
	for _, a := range f.Args {
		args = append(args, paths.Replace(a))
	}
	harness.StartProcess(t, dir, path, args)
	harness.WaitForPort(t, f.Program, addr)
	return addr
}

var samplePort = regexp.MustCompile(`\b(808[0-3]|908[1-3]|1000[1-3])\b`)

// WithPorts rewrites a sample config to use c's ports. Port 8080 is replaced with the port in
// frontend.
func WithPorts(text []byte, c *harness.Cluster, frontend string) []byte {
	ports := map[string]string{"8080": port(frontend)}
	for i, p := range c.Nodes {
		ports[strconv.Itoa(8081+i)] = port(p.Advertised.HTTP)
		ports[strconv.Itoa(9081+i)] = port(p.Advertised.Raft)
		ports[strconv.Itoa(10001+i)] = port(p.Advertised.Health)
	}
	return samplePort.ReplaceAllFunc(text, func(b []byte) []byte { return []byte(ports[string(b)]) })
}

func port(addr string) string {
	_, port, err := net.SplitHostPort(addr)
	if err != nil { // addresses from the harness are always valid
		panic(err)
	}
	return port
}
