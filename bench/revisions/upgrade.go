package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/test/failover"
	"github.com/dengine/dengine/test/harness"
)

// upgrade performs a rolling upgrade from the old build to the new one, rolling one node back along
// the way. Each node is made the leader before it is replaced, and is then made the leader again
// and killed, once by itself and once with its host. Throughout, clients read and write through both
// an old and a new balancer, and every request must succeed. With each mix of versions, a burst of keys
// expires, and the nodes must then have the same state.
func upgrade(p *harness.Program, base string, withTokens bool, stdout io.Writer) error {
	builds, err := buildAll(p, base)
	if err != nil {
		return err
	}
	before, after := builds[0], builds[2]

	var token string
	var tokenArgs []string
	if withTokens {
		file := filepath.Join(p.TempDir(), "tokens")
		if token, err = writeTokens(file); err != nil {
			return err
		}
		tokenArgs = []string{"--tokens", file}
	}

	lbArgs := append([]string{"--hold-timeout", "60s"}, tokenArgs...)
	c := harness.Start(p, harness.Options{Programs: before.dir, NodeArgs: tokenArgs, LBArgs: lbArgs})
	ports := harness.FreePorts(p, 2)
	args := []string{"--listen", ports[0], "--admin-listen", ports[1]}
	for _, n := range c.Nodes {
		args = append(args, "--backend", fmt.Sprintf("id=%s,http=%s,health=%s", n.Name, n.HTTP, n.Health))
	}
	harness.StartProcess(p, p.TempDir(), filepath.Join(after.dir, "dengine-lb"), append(args, lbArgs...))

	balancers := map[string]string{before.name: c.Frontend, after.name: ports[0]}
	loads := make(map[string]*loadgen.Load)
	for name, addr := range balancers {
		failover.WaitForFrontend(p, addr, nil)
		profile := failover.LoadProfile(200, 100)
		profile.Token = token
		loads[name] = loadgen.Start(addr, nil, profile)
		p.Cleanup(loads[name].StopClients)
	}

	progress := func(stage string) {
		for name, l := range loads {
			failover.WaitForWrites(p, l, 200)
			t := l.Total()
			fmt.Fprintf(stdout, "%s; %s balancer so far: %d of %d requests failed, longest stall %v %v\n",
				stage, name, t.Errors, t.Requests, t.Stall.Round(time.Millisecond), t.CommonReasons())
		}
	}
	progress("all nodes are old")

	db, err := client.New(client.Config{URLs: []string{"http://" + c.Frontend}, Token: token, Timeout: time.Minute})
	if err != nil {
		return err
	}
	checkBurst := func() {
		if err := expireBurst(db); err != nil {
			p.Fatal(err)
		}
		fmt.Fprintf(stdout, "%d keys expired, and the nodes agree at index %d\n", burstGroups*burstGroupKeys, compareReplicas(c))
	}

	oldFormat := directoryFormat(p, c.Nodes[0].Dir)
	for _, step := range []struct {
		node int
		to   buildDir
	}{{0, after}, {1, after}, {1, before}, {1, after}, {2, after}} {
		n := c.Nodes[step.node]
		makeLeader(c, n)
		if code := n.Stop(); code != 0 {
			p.Errorf("%s exited with code %d, want 0", n.Name, code)
		}
		if step.to.name == before.name && directoryFormat(p, n.Dir) != oldFormat {
			n.SwapData(os.RemoveAll) // the old build would refuse it, so the node has to be replaced
		}
		n.UsePrograms(step.to.dir)
		n.Start()
		c.WaitReady()
		progress(n.Name + " was replaced by the " + step.to.name + " build")
		checkBurst()

		makeLeader(c, n)
		n.Kill()
		n.Start()
		c.WaitReady()
		progress(n.Name + " led and was killed")

		makeLeader(c, n)
		progress(n.Name + " led again")
		checkBurst()
		n.KillHost()
		progress(n.Name + "'s host died")
		n.Start()
		c.WaitReady()
	}

	// The nodes can be compared only once all writes have stopped.
	for _, l := range loads {
		l.StopClients()
	}
	for name, l := range loads {
		t, violations := l.Total(), failover.CheckNodes(l, c)
		if t.Errors+t.Stale+len(violations) > 0 {
			return fmt.Errorf("%s balancer: %d requests failed %v, %d reads were stale, wrong keys: %+v",
				name, t.Errors, t.CommonReasons(), t.Stale, violations)
		}
	}
	fmt.Fprintln(stdout, "No request failed, and each write was executed once.")

	if withTokens {
		checkTokensAreRequired(c)
		fmt.Fprintln(stdout, "A node that lost its tokens setting does not serve.")
	}
	return nil
}

// writeTokens creates a tokens file and returns the clients' secret. Without it, the harness can only do
// what it needs to wait for a balancer and to check the load's keys.
func writeTokens(file string) (secret string, err error) {
	line, secret, err := access.New("clients", "read:", "write:")
	if err != nil {
		return "", err
	}
	anonymous := "- - write:warm-up read:" + loadgen.KeyPrefix
	return secret, os.WriteFile(file, []byte(line+"\n"+anonymous+"\n"), 0o600)
}

// checkTokensAreRequired restarts a node without its tokens file, and waits for it to refuse a read.
func checkTokensAreRequired(c *harness.Cluster) {
	n := c.Followers()[0]
	n.Stop()
	n.StartWith("--tokens=")
	harness.Eventually(c.T, n.Name+" to refuse a read", func() error {
		resp, err := c.Try(http.MethodGet, "http://"+n.HTTP+"/kv/warm-up", "")
		if err == nil && !strings.Contains(resp.Body, healthcheck.ReasonLacksTokens) {
			return fmt.Errorf("got %d %s", resp.Status, resp.Body)
		}
		return err
	})
}

// directoryFormat returns the format of a node's data directory.
func directoryFormat(p *harness.Program, dir string) int {
	var identity struct{ Data struct{ Format int } }
	text, err := os.ReadFile(filepath.Join(dir, "node.json"))
	if err := errors.Join(err, json.Unmarshal(text, &identity)); err != nil {
		p.Fatal(err)
	}
	return identity.Data.Format
}

// makeLeader transfers leadership to n.
func makeLeader(c *harness.Cluster, n *harness.Process) {
	harness.Eventually(c.T, n.Name+" to become the leader", func() error {
		leader := c.Leader()
		if leader == n {
			return nil
		}
		err := leader.Transfer(n.Name)
		return fmt.Errorf("%s was still the leader (transfer error: %w)", leader.Name, err)
	})
}
