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

// Raft only guarantees durability if a majority of every potentially active configuration keeps its
// data. A fault that deletes data directories therefore waits until all members agree on a
// committed configuration in which no member has lost its data, and then wipes only a minority. The
// next such fault waits until the membership is whole again.

// Guests are extra processes that start out as non-members. Each is reserved for one fault.
const (
	guestCopy      = "copy"      // runs with a copy of a member's directory
	guestForeign   = "stranger"  // belongs to a different cluster
	guestElsewhere = "elsewhere" // never started; provides addresses for a member to move to
	joiningGuests  = 2           // how many extra nodes can join the cluster
)

func guestNames(nodes int) []string {
	out := []string{guestCopy, guestForeign, guestElsewhere}
	for i := range joiningGuests {
		out = append(out, fmt.Sprint("n", nodes+i+1))
	}
	return out
}

func (c *Cluster) guest(name string) *harness.Process {
	i := slices.IndexFunc(c.Guests, func(p *harness.Process) bool { return p.Name == name })
	return c.Guests[i]
}

// verifyMembership checks that the cluster consists of exactly these nodes, with their current data
// directories. Every node must report that membership both before and after a committed write.
func (c *Cluster) verifyMembership(nodes []*harness.Process) error {
	before, err := c.agreedMembers(nodes)
	if err != nil {
		return err
	}

	if resp := c.idempotentWrite(fmt.Sprint("members-", time.Now().UnixNano())); resp.Status != http.StatusOK {
		return fmt.Errorf("write returned status %d, want 200", resp.Status)
	}

	after, err := c.agreedMembers(nodes)
	if err != nil {
		return err
	}
	if after != before {
		return fmt.Errorf("membership changed from %s to %s", before, after)
	}
	return nil
}

// agreedMembers returns the membership reported by nodes. It returns an error unless each of them
// lists exactly these nodes, all as voters.
func (c *Cluster) agreedMembers(nodes []*harness.Process) (string, error) {
	var want []string
	for _, p := range nodes {
		id, err := memberID(p.Dir)
		if err != nil {
			return "", err
		}
		want = append(want, formatMember(p.Name, id, c.raftAddr(p), true))
	}
	slices.Sort(want)
	all := strings.Join(want, ", ")

	for _, p := range nodes {
		var m healthcheck.Membership
		if err := c.GetJSON(p, healthcheck.PathMembers, settleTimeout, &m); err != nil {
			return "", fmt.Errorf("fetching members from %s: %w", p.Name, err)
		}

		var have []string
		for _, s := range m.Members {
			have = append(have, formatMember(s.ID, s.Member.Member, s.Raft, s.Voter))
		}
		slices.Sort(have)
		if got := strings.Join(have, ", "); got != all {
			return "", fmt.Errorf("%s reports members %s, want %s", p.Name, got, all)
		}
	}
	return all, nil
}

// raftAddr returns p's current Raft address.
func (c *Cluster) raftAddr(p *harness.Process) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return cmp.Or(c.moved[p], p.Advertised.Raft)
}

func formatMember(name, id, raft string, voter bool) string {
	return fmt.Sprintf("%s %.6s at %s (voter %t)", name, id, raft, voter)
}

// memberID reads the member ID from a data directory.
func memberID(dir string) (string, error) {
	var identity struct{ Data struct{ Member string } } // ignore the file's checksum
	b, err := os.ReadFile(filepath.Join(dir, "node.json"))
	if err != nil {
		return "", err
	}
	err = json.Unmarshal(b, &identity)
	return identity.Data.Member, err
}

// waitForMembership waits until verifyMembership succeeds for the current members.
func (c *Cluster) waitForMembership() {
	c.T.Helper()
	harness.Eventually(c.T, "agreement on the membership", func() error { return c.verifyMembership(c.members()) })
}

// withSafeDataLoss wraps a fault that deletes data directories. The fault is only injected if the
// cluster can survive the loss and no similar fault is active.
func withSafeDataLoss(inject func(*Cluster, *Random) (string, func())) func(*Cluster, *Random) (string, func()) {
	return func(c *Cluster, r *Random) (string, func()) {
		c.dirMu.Lock()
		injected := false
		defer func() {
			if !injected {
				c.dirMu.Unlock()
			}
		}()

		var err error
		if !harness.Within(settleTimeout, func() bool { err = c.verifyMembership(c.members()); return err == nil }) {
			return fmt.Sprintf("deleted no directory: %v", err), func() {}
		}

		desc, heal := inject(c, r)
		injected = true
		return desc, func() {
			defer c.dirMu.Unlock()
			heal()
			c.waitForMembership()
		}
	}
}

// emptyDir replaces dir with an empty directory.
func emptyDir(dir string) error {
	return errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o755))
}

// grow adds one or two members, then removes them once they have joined. A removed node is kept
// running until all the others know that it is no longer a member.
func grow(c *Cluster, r *Random) (string, func()) {
	var added []*harness.Process
	for i := range 1 + r.IntN(joiningGuests) {
		added = append(added, c.guest(fmt.Sprint("n", len(c.Nodes)+i+1)))
	}

	var undoRedirect []func()
	for _, p := range added {
		p.Configure(p.Name, append(c.Advertised(), p.Advertised)...)
		p.SwapData(emptyDir)
		c.AddMember(p.Name, c.running)
		undoRedirect = append(undoRedirect, c.redirect(p.Advertised, p.Name, p))
		c.startJoiningGuest(p)
	}
	c.waitForMembership()

	return "added " + strings.Join(names(added), "+"), func() {
		c.waitForMembership()
		for _, p := range added {
			c.RemoveMember(p.Name, c.running)
			c.markRemoved(p)
		}
		c.waitForMembership() // after this, the cluster no longer needs the guests' data
		c.keepDown(added...)
		healAll(undoRedirect)
	}
}

// startJoiningGuest starts a guest and tracks it as a member.
func (c *Cluster) startJoiningGuest(p *harness.Process) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.joined = append(c.joined, p)
	c.releaseLocked(p)
}

// markRemoved stops tracking a guest as a member, but leaves it running.
func (c *Cluster) markRemoved(p *harness.Process) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.joined = slices.DeleteFunc(c.joined, func(o *harness.Process) bool { return o == p })
}

// redirect routes connections for addrs to the given process, which the relays then treat as the
// named node. If the process is nil, connections are refused.
func (c *Cluster) redirect(addrs harness.Addresses, node string, to *harness.Process) (heal func()) {
	if to == nil {
		to = new(harness.Process)
	}

	var heals []func()
	for _, route := range [][2]string{{addrs.Raft, to.Raft}, {addrs.HTTP, to.HTTP}, {addrs.Health, to.Health}} {
		heals = append(heals, c.Net.Redirect(route[0], node, route[1]))
	}
	return func() { healAll(heals) }
}

// removeMember removes a running member. When the fault is healed, the node rejoins with an empty
// directory.
func removeMember(c *Cluster, r *Random) (string, func()) {
	p := c.pickNodes(r, 1)[0]
	c.RemoveMember(p.Name, c.running)
	return "removed " + p.Name, func() {
		bringUp := c.keepDown(p)
		harness.Eventually(c.T, "members without "+p.Name, func() error { return c.verifyMembership(c.members(p)) })
		p.SwapData(emptyDir)
		c.AddMember(p.Name, c.running)
		bringUp()
	}
}

// emptyNodes wipes the data directories of a minority of the nodes, which must then rejoin
// automatically.
func emptyNodes(c *Cluster, r *Random) (string, func()) {
	victims := c.pickNodes(r, 1+r.IntN(c.maxFailures()))
	bringUp := c.keepDown(victims...)
	for _, p := range victims {
		p.SwapData(emptyDir)
	}
	return "emptied " + strings.Join(names(victims), "+"), bringUp
}

// putBack has a node rejoin with an empty directory, then temporarily restores its old one. Running
// with the old directory must not harm the cluster.
func putBack(c *Cluster, r *Random) (string, func()) {
	p := c.pickNodes(r, 1)[0]
	old, saved := p.Dir+".old", p.Dir+".kept"
	bringUp := c.keepDown(p)
	p.SwapData(func(dir string) error { return errors.Join(renameAll(dir, old), emptyDir(dir)) })
	bringUp()
	c.waitForMembership()

	bringUp = c.keepDown(p)
	p.SwapData(func(dir string) error { return renameAll(dir, saved, old, dir) })
	bringUp()

	return "gave " + p.Name + " its replaced directory back", func() {
		bringUp := c.keepDown(p)
		p.SwapData(func(dir string) error { return errors.Join(os.RemoveAll(dir), renameAll(saved, dir)) })
		bringUp()
	}
}

// runCopy starts a second node from a copy of a running member's directory, on different addresses.
// The copy is randomly configured with either the new addresses or the original ones.
func runCopy(c *Cluster, r *Random) (string, func()) {
	c.dirMu.Lock()
	defer c.dirMu.Unlock()

	p, g := c.Nodes[r.IntN(len(c.Nodes))], c.guest(guestCopy)
	bringUp := c.keepDown(p)
	g.SwapData(func(dir string) error { return errors.Join(emptyDir(dir), copyDir(p.Dir, dir)) })
	bringUp()
	if !harness.Within(settleTimeout, func() bool { return strings.Contains(p.RunLog(), logIncarnationKnown) }) {
		return "opened no copy of " + p.Name + ", because some nodes do not know of its last run", func() {}
	}

	list, where := c.Advertised(), "with the same settings"
	if r.IntN(2) == 0 {
		list, where = c.addressesWith(p, g.Advertised), "as its new address"
	}
	undoRedirect := c.redirect(g.Advertised, p.Name, g)
	g.Configure(p.Name, list...)
	g.Start()

	return "opened a copy of " + p.Name + " elsewhere, " + where, func() {
		g.Kill()
		undoRedirect()
	}
}

// relocate moves a member to new addresses and back, without updating the other nodes'
// configuration.
func relocate(c *Cluster, r *Random) (string, func()) {
	p := c.Nodes[r.IntN(len(c.Nodes))]
	move := func(to harness.Addresses, reroute func()) {
		// Only a leader can record the new address, so a move must wait while a lost disk leaves no vote
		// to spare. withSafeDataLoss, in turn, waits until the address has been recorded.
		c.dirMu.Lock()
		defer c.dirMu.Unlock()

		bringUp := c.keepDown(p)
		reroute()
		p.Configure(p.Name, c.addressesWith(p, to)...)
		c.mu.Lock()
		c.moved[p] = to.Raft
		c.mu.Unlock()
		bringUp()
	}

	var reopenOld, closeNew func()
	elsewhere := c.guest(guestElsewhere).Advertised
	move(elsewhere, func() { reopenOld, closeNew = c.redirect(p.Advertised, p.Name, nil), c.redirect(elsewhere, p.Name, p) })

	return "moved " + p.Name, func() {
		c.waitForMembership()
		move(p.Advertised, func() {
			closeNew()
			reopenOld()
		})
		c.waitForMembership()
	}
}

// addressesWith returns the addresses of all nodes, substituting the given ones for p's.
func (c *Cluster) addressesWith(p *harness.Process, to harness.Addresses) []harness.Addresses {
	list := c.Advertised()
	for i := range list {
		if list[i].Name == p.Name {
			list[i] = harness.Addresses{Name: p.Name, Raft: to.Raft, HTTP: to.HTTP, Health: to.Health}
		}
	}
	return list
}

// foreignWritesPerFault is the number of writes that each call to runForeignNode sends to the
// foreign cluster.
const foreignWritesPerFault = 5

// runForeignNode kills a member and runs a node from a different cluster on its addresses. The
// foreign node has the same name and settings, except for initial_cluster. The balancer's clients
// must never reach it, and it must not lose its own writes.
func runForeignNode(c *Cluster, r *Random) (string, func()) {
	p, g := c.Nodes[r.IntN(len(c.Nodes))], c.guest(guestForeign)
	bringUp := c.keepDown(p)
	undoRedirect := c.redirect(p.Advertised, p.Name, g)

	g.Dir = filepath.Join(filepath.Dir(p.Dir), guestForeign+"-"+p.Name)
	g.Configure(p.Name, p.Advertised)
	g.Start()
	c.checkAndWriteForeign(g, foreignWritesPerFault)

	return "ran another cluster at the address of " + p.Name, func() {
		c.checkAndWriteForeign(g, 0)
		g.Kill()
		undoRedirect()
		bringUp()
	}
}

// checkAndWriteForeign checks that the foreign cluster still has all its acknowledged writes, then
// performs n more.
func (c *Cluster) checkAndWriteForeign(g *harness.Process, n int) {
	c.T.Helper()
	url := func(i int) string { return fmt.Sprintf("http://%s/kv/stranger-%d", g.HTTP, i) }
	done := c.foreignWrites[g.Dir]

	for i := range done + n {
		harness.Eventually(c.T, "the foreign cluster at "+g.HTTP, func() error {
			if !g.Running() {
				c.T.Fatalf("the node of the unrelated cluster exited unexpectedly: %s", lastLine(g.RunLog()))
			}

			method, want := http.MethodGet, http.StatusOK
			if i >= done {
				method = http.MethodPut
			}
			resp, err := c.Try(method, url(i), fmt.Sprint(i))
			switch {
			case err == nil && resp.Status == http.StatusNotFound:
				c.addFinding("the foreign cluster lost write %d of %d", i, done)
				return nil
			case err != nil || resp.Status != want:
				return fmt.Errorf("got status %d, body %q, error %w; want status 200", resp.Status, resp.Body, err)
			}
			return nil
		})
	}
	c.foreignWrites[g.Dir] = done + n
}
