// Package redis runs the installed redis-server under Sentinel and behind dengine-lb. All three take their
// settings from docs/guides/redis.md.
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

	configFile = "redis.conf" // in a process's Dir
	secondHost = "127.0.1.1"  // on which the servers also listen, if they can
)

// A Cluster is a primary, two replicas and their Sentinels.
type Cluster struct {
	Servers   []*harness.Process // HTTP is the client address, and Dir has the settings and the data
	Sentinels []*harness.Process
	Programs  string // the directory of dengine-lb; if empty, StartBalancer builds it

	t    harness.T
	root string
}

// Start starts a cluster from the guide in the repository at root, and waits until it can fail over. The
// guide has three Sentinels. If sentinels is 1, the quorum is lowered to match.
func Start(t harness.T, root string, sentinels int) *Cluster {
	t.Helper()
	c := &Cluster{t: t, root: root}
	addrs := harness.FreePorts(t, 3+sentinels)
	primary := hostAndPort(addrs[0])

	for i, addr := range addrs[:3] {
		config := guideFile(t, root, "redis.conf", "PASSWORD", Password, "redis1 6379", primary)
		if i == 0 {
			config = replicaOfRE.ReplaceAllString(config, "")
		}
		c.Servers = append(c.Servers, c.start(fmt.Sprintf("redis%d", i+1), addr, config))
	}

	// Sentinel asks the primary for its replicas only every 10 s, so start it once they are there.
	c.waitFor(c.Servers[0], "INFO replication", "state=online", 2)
	config := guideFile(t, root, "sentinel.conf", "PASSWORD", Password, "redis1 6379", primary)
	if sentinels == 1 {
		config = strings.Replace(config, primary+" 2", primary+" 1", 1)
	}
	for i, addr := range addrs[3:] {
		c.Sentinels = append(c.Sentinels, c.start(fmt.Sprintf("sentinel%d", i+1), addr, config, "--sentinel"))
	}

	for _, p := range c.Sentinels {
		c.waitFor(p, "SENTINEL SENTINELS "+Group, "\nflags\nsentinel\n", sentinels-1)
	}
	c.Primary()
	return c
}

// hostAndPort returns an address as Redis writes it.
func hostAndPort(addr string) string { return strings.Replace(addr, ":", " ", 1) }

// start starts a process with a config file of its own, which it rewrites when its role changes.
func (c *Cluster) start(name, addr, config string, flags ...string) *harness.Process {
	c.t.Helper()
	program, err := harness.LookPath("redis-server")
	if err != nil {
		c.t.Fatal(err)
	}

	dir := c.t.TempDir()
	host, port, _ := net.SplitHostPort(addr)
	file := filepath.Join(dir, configFile)
	if err := os.WriteFile(file, []byte(config+"bind "+host+" -"+secondHost+"\nport "+port+"\n"), 0o600); err != nil {
		c.t.Fatal(err)
	}

	p := harness.StartProcess(c.t, dir, program, append([]string{file}, flags...))
	c.t.Cleanup(p.Kill)
	p.Name, p.HTTP, p.Dir = name, addr, dir
	return p
}

var replicaOfRE = regexp.MustCompile(`(?m)^replicaof .*\n`)

// SetReplicaOf undoes what Sentinel wrote to a server's settings, as a tool that manages the file would.
// At its next start, the server follows primary, or is a primary itself if that is nil.
func (c *Cluster) SetReplicaOf(server, primary *harness.Process) {
	c.t.Helper()
	c.editFile(filepath.Join(server.Dir, configFile), func(config string) string { return replicaOfRE.ReplaceAllString(config, "") })
	if primary != nil {
		c.AddSetting(server, "replicaof "+hostAndPort(primary.HTTP))
	}
}

// AddSetting appends a line to a server's settings, for its next start.
func (c *Cluster) AddSetting(server *harness.Process, line string) {
	c.t.Helper()
	c.editFile(filepath.Join(server.Dir, configFile), func(config string) string { return config + line + "\n" })
}

// AddSecondAddress makes another address of server a backend of balancer, at its next start.
func (c *Cluster) AddSecondAddress(balancer, server *harness.Process) {
	c.t.Helper()
	_, port, _ := net.SplitHostPort(server.HTTP)
	backend := `"` + net.JoinHostPort(secondHost, port) + `", `
	c.editFile(filepath.Join(balancer.Dir, "redis.toml"), func(config string) string {
		return strings.Replace(strings.Replace(config, backend, "", 1), "backend = [", "backend = ["+backend, 1)
	})
}

func (c *Cluster) editFile(path string, edit func(string) string) {
	c.t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		c.t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(edit(string(text))), 0o600); err != nil {
		c.t.Fatal(err)
	}
}

// RemoveData removes a server's snapshot, if it has one.
func (c *Cluster) RemoveData(server *harness.Process) {
	c.t.Helper()
	if err := os.RemoveAll(filepath.Join(server.Dir, "dump.rdb")); err != nil {
		c.t.Fatal(err)
	}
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

// Primary waits until the first Sentinel sees both replicas following a primary, and returns that one.
func (c *Cluster) Primary() *harness.Process {
	c.t.Helper()
	c.waitFor(c.Sentinels[0], "SENTINEL REPLICAS "+Group, "\nmaster-link-status\nok\n", 2)
	reply, err := Do(c.Sentinels[0].HTTP, "SENTINEL GET-MASTER-ADDR-BY-NAME "+Group)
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

// StartBalancer follows the guide's recipe, changing only the addresses and the password. The result's HTTP
// field is the address for the primary, and Health is the admin address. The address for the replicas is
// returned separately.
func (c *Cluster) StartBalancer(password string) (lb *harness.Process, replicas string) {
	c.t.Helper()
	ports := harness.FreePorts(c.t, 3)
	changes := []string{`":6379"`, `"` + ports[0] + `"`, `":6380"`, `"` + ports[1] + `"`, "PASSWORD", password}
	for _, p := range c.Servers {
		changes = append(changes, p.Name+":6379", p.HTTP)
	}

	dir := c.t.TempDir()
	config := guideFile(c.t, c.root, "redis.toml", changes...)
	if err := os.WriteFile(filepath.Join(dir, "redis.toml"), []byte(config), 0o600); err != nil {
		c.t.Fatal(err)
	}

	if c.Programs == "" {
		c.Programs = harness.Programs(c.t)
	}
	lb = harness.StartProcess(c.t, dir, filepath.Join(c.Programs, "dengine-lb"),
		[]string{"--config", "redis.toml"}, "DENGINE_LB_ADMIN_LISTEN="+ports[2])
	lb.HTTP, lb.Health, lb.Dir = ports[0], ports[2], dir
	harness.WaitForPort(c.t, lb.Name, lb.Health)
	return lb, ports[1]
}
