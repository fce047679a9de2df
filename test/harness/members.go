package harness

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
)

// Resize grows or shrinks a running cluster to n members and waits until they are all voters. When
// shrinking, it always removes the current leader. The balancer is left to discover new members by
// itself. Resize cannot be used with Options.Relays.
func (c *Cluster) Resize(n int) {
	c.T.Helper()
	for len(c.Nodes) > n {
		c.remove(c.Leader())
	}

	var added []*Process
	for len(c.Nodes) < n {
		added = append(added, c.add())
	}
	// Start the new nodes only after adding them all, so that each one is given every address.
	for _, p := range added {
		p.Configure(p.Name, c.Advertised()...)
		p.Start()
	}

	Eventually(c.T, fmt.Sprintf("%d voters", n), func() error {
		r, err := c.Role(c.Leader())
		voters := 0
		for _, m := range r.Members {
			if m.Voter {
				voters++
			}
		}
		if err != nil || voters != n || len(r.Members) != n {
			return fmt.Errorf("members are %+v (error: %w)", r.Members, err)
		}
		return nil
	})
	c.WaitReady()
}

// add adds a member with the lowest unused name, but does not start it.
func (c *Cluster) add() *Process {
	c.T.Helper()
	template, ports := c.Nodes[0], FreePorts(c.T, 3)
	p := &Process{
		HTTP: ports[0], Health: ports[1], Raft: ports[2],
		t: c.T, path: template.path, env: template.env, extraArgs: template.extraArgs, maxOpenFiles: template.maxOpenFiles,
	}
	for i := 1; p.Name == ""; i++ {
		if name := fmt.Sprintf("n%d", i); !slices.ContainsFunc(c.Nodes, func(o *Process) bool { return o.Name == name }) {
			p.Name, p.Dir = name, filepath.Join(filepath.Dir(template.Dir), name)
		}
	}
	p.Advertised = Addresses{p.Name, p.Raft, p.HTTP, p.Health}

	c.AddMember(p.Name, c.leaders)
	c.Nodes = append(c.Nodes, p)
	return p
}

// remove removes p from the cluster, stops it and deletes its data directory.
func (c *Cluster) remove(p *Process) {
	c.T.Helper()
	c.RemoveMember(p.Name, c.leaders)
	if code := p.Stop(); code != 0 {
		c.T.Errorf("removed node %s exited with code %d on SIGTERM, want 0", p.Name, code)
	}

	if err := os.RemoveAll(p.Dir); err != nil {
		c.T.Fatal(err)
	}
	c.Nodes = slices.DeleteFunc(slices.Clone(c.Nodes), func(o *Process) bool { return o == p })
	c.removed = append(c.removed, p)
}

func (c *Cluster) leaders() []*Process { return []*Process{c.Leader()} }

// AddMember allows the named node to join with an empty data directory. It tries each of the nodes
// returned by targets until one accepts the request.
func (c *Cluster) AddMember(name string, targets func() []*Process) {
	c.T.Helper()
	c.changeMembership("the cluster to add "+name, "is_member", targets, func(ctx context.Context, a *admin.Client) error {
		return a.Add(ctx, name, nil)
	})
}

// RemoveMember removes the named member. It tries each of the nodes returned by targets until one
// accepts the request.
func (c *Cluster) RemoveMember(name string, targets func() []*Process) {
	c.T.Helper()
	c.changeMembership("the cluster to remove "+name, "not_a_member", targets, func(ctx context.Context, a *admin.Client) error {
		return a.Remove(ctx, name, nil)
	})
}

// Transfer asks p to transfer leadership to the named node.
func (p *Process) Transfer(to string) error {
	ctx, cancel := context.WithTimeout(context.Background(), adminTimeout)
	defer cancel()
	return admin.NewClient(p.Dir, nil).Transfer(ctx, to, nil)
}

// changeMembership calls do on each target in turn until one succeeds. An error with doneCode means
// that the change has already been made, and counts as success.
func (c *Cluster) changeMembership(what, doneCode string, targets func() []*Process, do func(context.Context, *admin.Client) error) {
	c.T.Helper()
	Eventually(c.T, what, func() error {
		err := errors.New("no nodes are running")
		for _, p := range targets() {
			ctx, cancel := context.WithTimeout(context.Background(), adminTimeout)
			err = do(ctx, admin.NewClient(p.Dir, nil))
			cancel()
			var adminErr *admin.Error
			if err == nil || errors.As(err, &adminErr) && adminErr.Code == doneCode {
				return nil
			}
		}
		return err
	})
}

// adminTimeout is the timeout for a single membership change or leadership transfer.
const adminTimeout = 10 * time.Second

// preload sets up the node to bootstrap a cluster that contains the given number of 100-byte
// entries.
func (p *Process) preload(keys int) {
	p.t.Helper()
	lines, w := io.Pipe()
	go func() {
		b := bufio.NewWriter(w)
		for k := range keys {
			fmt.Fprintf(b, `{"key":"filling/%08d","value":"%s"}`+"\n", k, strings.Repeat(string('a'+rune(k%26)), 84))
		}
		w.CloseWithError(b.Flush())
	}()
	defer lines.Close()

	cmd := exec.Command(p.path, append([]string{"restore"}, p.args...)...)
	cmd.Env, cmd.Stdin = p.env, lines
	if out, err := cmd.CombinedOutput(); err != nil {
		p.t.Fatalf("preload %s: %v: %s", p.Name, err, out)
	}
}

// Backup writes a backup to the same disk as the node's log and returns how long it took.
func (p *Process) Backup() time.Duration {
	p.t.Helper()
	start := time.Now()
	cmd := exec.Command(p.path, "backup", "--at", p.Dir, "--out", filepath.Join(filepath.Dir(p.Dir), "backup"))
	if out, err := cmd.CombinedOutput(); err != nil {
		p.t.Fatalf("back up %s: %v: %s", p.Name, err, out)
	}
	return time.Since(start)
}

// waitForVoters waits until every node is a voter.
func (c *Cluster) waitForVoters() {
	c.T.Helper()
	Eventually(c.T, "every node to become a voter", func() error {
		for _, p := range c.Nodes {
			if r, err := c.Role(p); err != nil || !r.Ready || r.Role == healthcheck.RoleLearner {
				return errors.Join(err, fmt.Errorf("%s: %s", p.Name, r.Role))
			}
		}
		return nil
	})
}
