// Package redis runs the installed redis-server under Sentinel and behind dengine-lb, using the settings in
// docs/guides/balancer.md.
package redis

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/dengine/dengine/test/harness"
)

const (
	// Password is required by the servers and by Sentinel.
	Password = "hunter2"
	// Group is the name under which Sentinel monitors the servers.
	Group = "main"
)

// A Cluster is a primary, two replicas and one Sentinel, which replaces the primary after 2 s of silence.
type Cluster struct {
	Servers  []*harness.Process // HTTP is the client address
	Sentinel *harness.Process

	t harness.T
}

// Start starts a cluster and waits until it can fail over.
func Start(t harness.T) *Cluster {
	t.Helper()
	c := &Cluster{t: t}
	addrs := harness.FreePorts(t, 4)
	primary := strings.Replace(addrs[0], ":", " ", 1)

	for i, addr := range addrs[:3] {
		config := []string{"masterauth " + Password, "min-replicas-to-write 1", "repl-diskless-sync-delay 0"}
		if i > 0 {
			config = append(config, "replicaof "+primary)
		}
		c.Servers = append(c.Servers, c.start(fmt.Sprintf("redis%d", i+1), addr, config))
	}

	// Sentinel asks the primary for its replicas only every 10 s, so start it once they are there.
	c.waitFor(c.Servers[0], "INFO replication", "state=online", 2)
	c.Sentinel = c.start("sentinel", addrs[3], []string{
		"sentinel monitor " + Group + " " + primary + " 1",
		"sentinel auth-pass " + Group + " " + Password,
		"sentinel down-after-milliseconds " + Group + " 2000",
		"sentinel failover-timeout " + Group + " 10000",
	}, "--sentinel")
	c.Primary()
	return c
}

// start starts a process with a config file of its own, which it rewrites when its role changes.
func (c *Cluster) start(name, addr string, config []string, flags ...string) *harness.Process {
	c.t.Helper()
	program, err := harness.LookPath("redis-server")
	if err != nil {
		c.t.Fatal(err)
	}

	dir := c.t.TempDir()
	host, port, _ := net.SplitHostPort(addr)
	file := filepath.Join(dir, "redis.conf")
	config = append(config, "bind "+host, "port "+port, "requirepass "+Password, "")
	if err := os.WriteFile(file, []byte(strings.Join(config, "\n")), 0o600); err != nil {
		c.t.Fatal(err)
	}

	p := harness.StartProcess(c.t, dir, program, append([]string{file}, flags...))
	c.t.Cleanup(p.Kill)
	p.Name, p.HTTP = name, addr
	return p
}

// waitFor waits until p's reply to command contains text n times.
func (c *Cluster) waitFor(p *harness.Process, command, text string, n int) {
	c.t.Helper()
	harness.Eventually(c.t, fmt.Sprintf("%s to report %q %d times", p.Name, text, n), func() error {
		reply, err := Do(p.HTTP, command)
		if err == nil && strings.Count(reply, text) != n {
			return fmt.Errorf("%s returned %q", command, reply)
		}
		return err
	})
}

// Primary waits until Sentinel sees both replicas following a primary, and returns that one.
func (c *Cluster) Primary() *harness.Process {
	c.t.Helper()
	c.waitFor(c.Sentinel, "SENTINEL REPLICAS "+Group, "\nmaster-link-status\nok\n", 2)
	reply, err := Do(c.Sentinel.HTTP, "SENTINEL GET-MASTER-ADDR-BY-NAME "+Group)
	if err != nil {
		c.t.Fatal(err)
	}

	for _, p := range c.Servers {
		if p.HTTP == strings.Replace(reply, "\n", ":", 1) {
			return p
		}
	}
	c.t.Fatalf("Sentinel reports the unknown primary %q", reply)
	return nil
}

// StartBalancer follows the recipe from the guide in the repository at root, changing only the addresses
// and the password. The result's HTTP field is the address for the primary, and Health is the admin address.
// The address for the replicas is returned separately.
func (c *Cluster) StartBalancer(root, password string) (lb *harness.Process, replicas string) {
	c.t.Helper()
	guide, err := os.ReadFile(filepath.Join(root, "docs/guides/balancer.md"))
	if err != nil {
		c.t.Fatal(err)
	}
	recipe := regexp.MustCompile("(?s)\n## Valkey and Redis\n.*?```toml\n(.*?)```").FindSubmatch(guide)
	if recipe == nil {
		c.t.Fatal("the guide has no recipe for Valkey and Redis")
	}

	ports := harness.FreePorts(c.t, 3)
	changes := []string{`":6379"`, `"` + ports[0] + `"`, `":6380"`, `"` + ports[1] + `"`, "PASSWORD", password}
	for _, p := range c.Servers {
		changes = append(changes, p.Name+":6379", p.HTTP)
	}
	dir := c.t.TempDir()
	config := strings.NewReplacer(changes...).Replace(string(recipe[1]))
	if err := os.WriteFile(filepath.Join(dir, "redis.toml"), []byte(config), 0o600); err != nil {
		c.t.Fatal(err)
	}

	lb = harness.StartProcess(c.t, dir, filepath.Join(harness.Programs(c.t), "dengine-lb"),
		[]string{"--config", "redis.toml"}, "DENGINE_LB_ADMIN_LISTEN="+ports[2])
	lb.HTTP, lb.Health = ports[0], ports[2]
	harness.WaitForPort(c.t, lb.Name, lb.Health)
	return lb, ports[1]
}
