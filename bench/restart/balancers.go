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

// balancer is a running balancer in front of a cluster.
type balancer struct {
	name    string
	addr    string // for clients
	upgrade func() // returns when a new process serves the clients
}

// dengine returns the balancer of a cluster. Its upgrade has the two commands of the manual.
func dengine(c *harness.Cluster) balancer {
	return balancer{name: "dengine-lb", addr: c.Front, upgrade: func() {
		if out, err := c.LB.Command("--check"); err != nil {
			c.T.Fatalf("dengine-lb --check: %v\n%s", err, out)
		}
		c.LB.Stop() // the exit code is 1 if the drain timeout has ended an upload
		c.LB.Start()
		c.WaitReady()
	}}
}

// haproxyConfig needs the address for clients, and is followed by the servers. Without
// idle-close-on-response, a reload would fail requests on idle connections.
const haproxyConfig = `defaults
    mode http
    option idle-close-on-response
    timeout connect 5s
    timeout client 60s
    timeout server 60s
listen nodes
    bind %s
`

// haproxy starts HAProxy in front of a cluster. Its upgrade is the signal that "systemctl reload
// haproxy" sends, after which the master process executes the installed program.
func haproxy(c *harness.Cluster) (balancer, error) {
	path, err := harness.Find("haproxy")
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
	p := harness.Foreign(c.T, dir, path, []string{"-W", "-db", "-f", file})
	loads := func() int { return strings.Count(p.Log(), "Loading success") }
	harness.Until(c.T, "the start of HAProxy", func() bool { return loads() > 0 })
	return balancer{name: "HAProxy", addr: addr, upgrade: func() {
		before := loads()
		harness.Until(c.T, "a new worker of HAProxy", func() bool {
			p.Signal(syscall.SIGUSR2) // a master that has just started can miss the signal
			return harness.Within(2*time.Second, func() bool { return loads() > before })
		})
	}}, nil
}
