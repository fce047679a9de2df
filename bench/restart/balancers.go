package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/dengine/dengine/test/harness"
)

const dengineLB = "dengine-lb"

// balancer is a running balancer in front of a cluster.
type balancer struct {
	name    string
	addr    string // address that clients connect to
	upgrade func() // blocks until the new process is serving
}

// dengineBalancer returns c's own balancer, which is upgraded using the two commands from the
// manual.
func dengineBalancer(c *harness.Cluster) balancer {
	return balancer{name: dengineLB, addr: c.Frontend, upgrade: func() {
		if out, err := c.LB.Command("--check"); err != nil {
			c.T.Fatalf("dengine-lb --check: %v\n%s", err, out)
		}
		c.LB.Stop() // exits with status 1 if the drain timeout aborts an upload
		c.LB.Start()
		c.WaitReady()
	}}
}

// haproxyConfig is a format string that takes the listen address. The caller appends the server
// lines. Without idle-close-on-response, a reload would fail requests on idle connections.
const haproxyConfig = `defaults
    mode http
    option idle-close-on-response
    timeout connect 5s
    timeout client 60s
    timeout server 60s
listen nodes
    bind %s
`

// startHAProxy starts HAProxy in front of c. To upgrade it, we send the same signal as "systemctl
// reload haproxy", which makes the master process re-execute the installed binary.
func startHAProxy(c *harness.Cluster) (balancer, error) {
	path, err := harness.LookPath("haproxy")
	if err != nil {
		return balancer{}, err
	}

	addr := harness.FreePorts(c.T, 1)[0]
	config := fmt.Sprintf(haproxyConfig, addr)
	for _, node := range c.Nodes {
		config += fmt.Sprintf("    server %s %s\n", node.Name, node.HTTP)
	}
	dir := c.T.TempDir()
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		return balancer{}, err
	}

	p := harness.StartProcess(c.T, dir, path, []string{"-W", "-db", "-f", file})
	loadCount := func() int { return strings.Count(p.Log(), "Loading success") }
	harness.Until(c.T, "HAProxy to start", func() bool { return loadCount() > 0 })

	return balancer{name: "HAProxy", addr: addr, upgrade: func() {
		before := loadCount()
		harness.Until(c.T, "HAProxy to start a new worker", func() bool {
			p.Signal(syscall.SIGUSR2) // a master that has just started can miss the signal
			return harness.Within(2*time.Second, func() bool { return loadCount() > before })
		})
	}}, nil
}
