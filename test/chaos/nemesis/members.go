package nemesis

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/test/harness"
)

// Raft loses no write as long as a majority of each configuration that may be valid keeps its data directories. So a
// fault that deletes directories waits until all members have the same committed configuration without lost
// directories. It then deletes those of a minority. The next such fault waits until the members are complete again.

// Guests: processes that are not members. Each belongs to one fault.
const (
	guestCopy      = "copy"      // runs with a copy of a member's directory
	guestStranger  = "stranger"  // belongs to another cluster
	guestElsewhere = "elsewhere" // never runs; a member moves to its addresses
	newcomers      = 2           // number of guests that join the cluster; they are n4 and n5, or n6 and n7
)

func guests(nodes int) []string {
	out := []string{guestCopy, guestStranger, guestElsewhere}
	for i := range newcomers {
		out = append(out, fmt.Sprint("n", nodes+i+1))
	}
	return out
}

func (c *Cluster) guest(name string) *harness.Process {
	i := slices.IndexFunc(c.Guests, func(p *harness.Process) bool { return p.Name == name })
	return c.Guests[i]
}

// agree returns nil if these nodes are certainly the members, with their current data directories: each node reports
// so, and then a write is committed. Otherwise, the error says what differs.
func (c *Cluster) agree(nodes []*harness.Process) error {
	before, err := c.sameMembers(nodes)
	if err != nil {
		return err
	}
	if a := c.writeOnce(fmt.Sprint("members-", time.Now().UnixNano())); a.Status != http.StatusOK {
		return fmt.Errorf("the response to a write is %d", a.Status)
	}
	after, err := c.sameMembers(nodes)
	if err == nil && after != before {
		err = fmt.Errorf("the members changed from %s to %s", before, after)
	}
	return err
}

// sameMembers returns the members that all nodes report. It is an error if they are not exactly these nodes, all as
// voters.
func (c *Cluster) sameMembers(nodes []*harness.Process) (string, error) {
	var want []string
	for _, p := range nodes {
		id, err := memberID(p.Dir)
		if err != nil {
			return "", err
		}
		want = append(want, memberLine(p.Name, id, c.raftOf(p), true))
	}
	slices.Sort(want)
	all := strings.Join(want, ", ")
	for _, p := range nodes {
		var m healthcheck.Membership
		if err := c.Ask(p, healthcheck.PathMembers, askTime, &m); err != nil {
			return "", fmt.Errorf("%s does not report its members: %w", p.Name, err)
		}
		var have []string
		for _, s := range m.Members {
			have = append(have, memberLine(s.ID, s.Member.Member, s.Raft, s.Voter))
		}
		slices.Sort(have)
		if got := strings.Join(have, ", "); got != all {
			return "", fmt.Errorf("%s has the members %s, not %s", p.Name, got, all)
		}
	}
	return all, nil
}

// raftOf returns the current Raft address of a node.
func (c *Cluster) raftOf(p *harness.Process) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return cmp.Or(c.moved[p], p.Known.Raft)
}

func memberLine(name, id, raft string, voter bool) string {
	return fmt.Sprintf("%s %.6s at %s (voter %t)", name, id, raft, voter)
}

// memberID returns the member id in a data directory.
func memberID(dir string) (string, error) {
	var identity struct{ Data struct{ Member string } } // the file also has a checksum
	b, err := os.ReadFile(filepath.Join(dir, "node.json"))
	if err == nil {
		err = json.Unmarshal(b, &identity)
	}
	return identity.Data.Member, err
}

// settle waits until all nodes are members with their current data directories.
func (c *Cluster) settle() {
	c.T.Helper()
	harness.Eventually(c.T, "members that agree", func() error { return c.agree(c.members()) })
}

// losing returns a strike that deletes data directories only when this is safe, and when no other such fault is active.
func losing(strike func(*Cluster, *Random) (string, func())) func(*Cluster, *Random) (string, func()) {
	return func(c *Cluster, r *Random) (string, func()) {
		c.directories.Lock()
		struck := false
		defer func() {
			if !struck {
				c.directories.Unlock()
			}
		}()
		var err error
		if !harness.Within(settleTime, func() bool { err = c.agree(c.members()); return err == nil }) {
			return fmt.Sprintf("deleted no directory: %v", err), func() {}
		}
		what, heal := strike(c, r)
		struck = true
		return what, func() {
			defer c.directories.Unlock()
			heal()
			c.settle()
		}
	}
}

// emptied replaces a data directory by an empty one.
func emptied(dir string) error {
	return errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o755))
}

// grow adds one or two members, and removes them after all have joined. A removed node runs until all others know that
// it is not a member any more.
func grow(c *Cluster, r *Random) (string, func()) {
	var new []*harness.Process
	for i := range 1 + r.IntN(newcomers) {
		new = append(new, c.guest(fmt.Sprint("n", len(c.Nodes)+i+1)))
	}
	var leave []func()
	for _, p := range new {
		p.Settings(p.Name, append(c.Known(), p.Known)...)
		p.SwapData(emptied)
		c.AddMember(p.Name, c.awake)
		leave = append(leave, c.redirect(p.Known, p.Name, p))
		c.enlist(p)
	}
	c.settle()
	return "added " + strings.Join(names(new), "+"), func() {
		c.settle()
		for _, p := range new {
			c.RemoveMember(p.Name, c.awake)
			c.discharge(p)
		}
		c.settle() // their directories do not matter any more
		c.keepDown(new...)
		healAll(leave)
	}
}

// enlist starts a guest that may join the cluster.
func (c *Cluster) enlist(p *harness.Process) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.joined = append(c.joined, p)
	c.release(p)
}

// discharge marks a guest as no longer a member. It still runs.
func (c *Cluster) discharge(p *harness.Process) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.joined = slices.DeleteFunc(c.joined, func(o *harness.Process) bool { return o == p })
}

// redirect lets connections to these addresses reach a process, under the name of node. If to is nil, the connections
// are refused.
func (c *Cluster) redirect(at harness.Addresses, node string, to *harness.Process) (heal func()) {
	if to == nil {
		to = new(harness.Process)
	}
	var heals []func()
	for _, way := range [][2]string{{at.Raft, to.Raft}, {at.HTTP, to.HTTP}, {at.Health, to.Health}} {
		heals = append(heals, c.Net.Redirect(way[0], node, way[1]))
	}
	return func() { healAll(heals) }
}

// remove removes a member while it runs. In the end, the node returns with an empty directory.
func remove(c *Cluster, r *Random) (string, func()) {
	p := c.some(r, 1)[0]
	c.RemoveMember(p.Name, c.awake)
	return "removed " + p.Name, func() {
		up := c.keepDown(p)
		harness.Eventually(c.T, "members without "+p.Name, func() error { return c.agree(c.members(p)) })
		p.SwapData(emptied)
		c.AddMember(p.Name, c.awake)
		up()
	}
}

// empty empties the data directories of some nodes, which then rejoin by themselves.
func empty(c *Cluster, r *Random) (string, func()) {
	victims := c.some(r, 1+r.IntN(c.minority()))
	up := c.keepDown(victims...)
	for _, p := range victims {
		p.SwapData(emptied)
	}
	return "emptied " + strings.Join(names(victims), "+"), up
}

// putBack lets a node rejoin with an empty directory, and then gives it its old directory back for a while. The old
// directory must do no harm.
func putBack(c *Cluster, r *Random) (string, func()) {
	p := c.some(r, 1)[0]
	old, kept := p.Dir+".old", p.Dir+".kept"
	up := c.keepDown(p)
	p.SwapData(func(dir string) error { return errors.Join(move(dir, old), emptied(dir)) })
	up()
	c.settle()
	up = c.keepDown(p)
	p.SwapData(func(dir string) error { return move(dir, kept, old, dir) })
	up()
	return "gave " + p.Name + " its replaced directory back", func() {
		up := c.keepDown(p)
		p.SwapData(func(dir string) error { return errors.Join(os.RemoveAll(dir), move(kept, dir)) })
		up()
	}
}

// openCopy starts a node with a copy of a member's directory at other addresses, while the member runs. The settings of
// the copy either have the new addresses or do not.
func openCopy(c *Cluster, r *Random) (string, func()) {
	c.directories.Lock()
	defer c.directories.Unlock()
	p, g := c.Nodes[r.IntN(len(c.Nodes))], c.guest(guestCopy)
	up := c.keepDown(p)
	g.SwapData(func(dir string) error { return errors.Join(emptied(dir), copyDir(p.Dir, dir)) })
	up()
	if !harness.Within(settleTime, func() bool { return strings.Contains(p.RunLog(), logKnown) }) {
		return "opened no copy of " + p.Name + ", because some nodes do not know of its last run", func() {}
	}
	list, where := c.Known(), "with the same settings"
	if r.IntN(2) == 0 {
		list, where = c.knownAt(p, g.Known), "as its new address"
	}
	leave := c.redirect(g.Known, p.Name, g)
	g.Settings(p.Name, list...)
	g.Start()
	return "opened a copy of " + p.Name + " elsewhere, " + where, func() {
		g.Kill()
		leave()
	}
}

// relocate moves a member to other addresses, which only its own settings have, and back again.
func relocate(c *Cluster, r *Random) (string, func()) {
	p := c.Nodes[r.IntN(len(c.Nodes))]
	move := func(to harness.Addresses, way func()) {
		up := c.keepDown(p)
		way()
		p.Settings(p.Name, c.knownAt(p, to)...)
		c.mu.Lock()
		c.moved[p] = to.Raft
		c.mu.Unlock()
		up()
	}
	var leave, arrive func()
	elsewhere := c.guest(guestElsewhere).Known
	move(elsewhere, func() { leave, arrive = c.redirect(p.Known, p.Name, nil), c.redirect(elsewhere, p.Name, p) })
	return "moved " + p.Name, func() {
		c.settle()
		move(p.Known, func() {
			arrive()
			leave()
		})
		c.settle()
	}
}

// knownAt returns the addresses of all nodes, with other ones for p.
func (c *Cluster) knownAt(p *harness.Process, to harness.Addresses) []harness.Addresses {
	list := c.Known()
	for i := range list {
		if list[i].Name == p.Name {
			list[i] = harness.Addresses{Name: p.Name, Raft: to.Raft, HTTP: to.HTTP, Health: to.Health}
		}
	}
	return list
}

// writesOfStranger is the number of writes to the other cluster each time.
const writesOfStranger = 5

// stranger lets a node of another cluster serve at a member's addresses while the member is down. The node has the
// member's name and settings, except initial_cluster. Clients of the balancer must never reach the other cluster, and
// its own writes must survive.
func stranger(c *Cluster, r *Random) (string, func()) {
	p, g := c.Nodes[r.IntN(len(c.Nodes))], c.guest(guestStranger)
	up := c.keepDown(p)
	leave := c.redirect(p.Known, p.Name, g)
	g.Dir = filepath.Join(filepath.Dir(p.Dir), guestStranger+"-"+p.Name)
	g.Settings(p.Name, p.Known)
	g.Start()
	c.writeStranger(g, writesOfStranger)
	return "ran another cluster at the address of " + p.Name, func() {
		c.writeStranger(g, 0)
		g.Kill()
		leave()
		up()
	}
}

// writeStranger checks all acknowledged writes of the other cluster, and writes n more.
func (c *Cluster) writeStranger(g *harness.Process, n int) {
	c.T.Helper()
	url := func(i int) string { return fmt.Sprintf("http://%s/kv/stranger-%d", g.HTTP, i) }
	done := c.strangers[g.Dir]
	for i := range done + n {
		harness.Eventually(c.T, "the other cluster at "+g.HTTP, func() error {
			if !g.Running() {
				c.T.Fatalf("the node of the other cluster ended: %s", lastLine(g.RunLog()))
			}
			method, want := http.MethodGet, http.StatusOK
			if i >= done {
				method = http.MethodPut
			}
			a, err := c.Try(method, url(i), fmt.Sprint(i))
			switch {
			case err == nil && a.Status == http.StatusNotFound:
				c.find("the other cluster at the address of a member has lost write %d of %d", i, done)
				return nil
			case err != nil || a.Status != want:
				return fmt.Errorf("%d %s %w", a.Status, a.Body, err)
			}
			return nil
		})
	}
	c.strangers[g.Dir] = done + n
}
