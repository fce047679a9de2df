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

// Front is a proxy between clients and nodes: dengine-lb, or a program of another project.
//
// In Run and Env, FILE stands for the path of the configuration, DIR for a directory that the program may write to, and
// TESTDATA for the directory testdata.
type Front struct {
	Name        string
	What        string   // description for people
	Label       string   // short description, for charts
	Program     string   // empty for dengine-lb
	VersionArgs []string // arguments that print the version
	File        string   // name of the configuration in testdata
	Run         []string // arguments
	Env         []string // more environment, as NAME=value
	TLS         bool     // all programs of the cluster use TLS, clients too
}

// Fronts returns the proxies that "make failover" measures, dengine-lb first.
func Fronts() []Front {
	return []Front{
		{Name: "dengine", What: "dengine-lb", Label: "dengine-lb"},
		{Name: "dengine-tls", What: "dengine-lb, TLS on all connections", Label: "dengine-lb with TLS", TLS: true},
		{
			Name: "haproxy", What: "HAProxy, reference configuration", Label: "HAProxy",
			Program: "haproxy", VersionArgs: []string{"-v"},
			File: "haproxy.cfg", Run: []string{"-f", "FILE"},
		},
		{
			Name: "haproxy-tuned", What: "HAProxy, tuned, with the Lua action", Label: "HAProxy, tuned, with Lua",
			Program: "haproxy", VersionArgs: []string{"-v"},
			File: "haproxy-tuned.cfg", Run: []string{"-f", "FILE"}, Env: []string{"HOLD_LUA=TESTDATA/haproxy-hold.lua"},
		},
		{
			Name: "caddy", What: "Caddy, lb_try_duration", Label: "Caddy",
			Program: "caddy", VersionArgs: []string{"version"},
			File: "Caddyfile", Run: []string{"run", "--adapter", "caddyfile", "--config", "FILE"},
		},
	}
}

// Rival reports whether the proxy is a program of another project.
func (f Front) Rival() bool { return f.Program != "" }

// Version returns the version of a rival, or an error if it is not installed.
func (f Front) Version() (string, error) { return harness.Version(f.Program, f.VersionArgs...) }

// Start runs a rival until the test ends, and returns the address for clients. The configuration is the file in
// testdata with the ports of c. For dengine-lb, Start returns the address of c's balancer.
func (f Front) Start(t harness.T, c *harness.Cluster, testdata string) string {
	t.Helper()
	if !f.Rival() {
		return c.Front
	}
	path, err := harness.Find(f.Program)
	if err != nil {
		t.Fatal(err)
	}
	if testdata, err = filepath.Abs(testdata); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(testdata, f.File))
	if err != nil {
		t.Fatal(err)
	}
	addr, dir := harness.FreePorts(t, 1)[0], t.TempDir()
	file := filepath.Join(dir, f.File)
	if err := os.WriteFile(file, WithPorts(text, c, addr), 0o600); err != nil {
		t.Fatal(err)
	}
	paths := strings.NewReplacer("FILE", file, "DIR", dir, "TESTDATA", testdata)
	var args, env []string
	for _, a := range f.Run {
		args = append(args, paths.Replace(a))
	}
	for _, e := range f.Env {
		env = append(env, paths.Replace(e))
	}
	harness.Foreign(t, dir, path, args, env...)
	harness.AwaitPort(t, f.Program, addr)
	return addr
}

var samplePort = regexp.MustCompile(`\b(808[0-3]|908[1-3]|1000[1-3])\b`)

// WithPorts replaces the ports in a file of testdata by those of a cluster, and 8080 by the port of front.
func WithPorts(text []byte, c *harness.Cluster, front string) []byte {
	ports := map[string]string{"8080": port(front)}
	for i, p := range c.Nodes {
		ports[strconv.Itoa(8081+i)] = port(p.HTTP)
		ports[strconv.Itoa(9081+i)] = port(p.Raft)
		ports[strconv.Itoa(10001+i)] = port(p.Health)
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
