package failover

import (
	"crypto/tls"
	"path/filepath"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/load"
	"github.com/dengine/dengine/test/harness"
)

// system is a running cluster of dengine or of etcd.
type system interface {
	// prepare chooses the victim of a fault, and returns the steps of one attempt. heal returns when
	// the cluster is complete again.
	prepare(Fault) (strike, heal func())
	// check compares the data of each member with the responses to a load that has ended.
	check(*load.Load) []load.Violation
}

// target says how a system is measured.
type target struct {
	addr    string       // for clients
	tls     *tls.Config  // nil for plain connections
	service load.Service // nil: the load uses /kv
	dir     string       // on the disk of the members
}

// startSystem starts the system and the front of a setup.
func startSystem(t harness.T, s Setup) (system, target) {
	t.Helper()
	if s.Front.IsEtcd {
		return startEtcd(t, s)
	}
	return startDengine(t, s)
}

// dengine is a system of dengine nodes.
type dengine struct {
	cluster *harness.Cluster
	bank    *bank            // nil: the load uses /kv
	entry   *harness.Process // the node to which the clients connect; nil behind a proxy
	settle  time.Duration    // see Setup.Settle
}

func startDengine(t harness.T, s Setup) (*dengine, target) {
	t.Helper()
	o := s.Fault.Needs
	o.NoLB = s.Front.Rival() || s.Front.IsDirect
	o.TLS = s.Front.TLS
	o.NodeArgs = slices.Concat(o.NodeArgs, s.Front.NodeArgs)
	c := harness.Start(t, o)
	d := &dengine{cluster: c, settle: s.Settle}
	to := target{tls: c.TLS, dir: filepath.Dir(c.Nodes[0].Dir)}
	if s.Front.IsDirect {
		d.entry = follower(c)
		to.addr = d.entry.HTTP
	} else {
		to.addr = s.Front.Start(t, c, s.Root)
	}
	if o.Bank {
		d.bank = new(bank)
		to.service = d.bank
	}
	return d, to
}

// prepare implements system.
func (d *dengine) prepare(f Fault) (strike, heal func()) {
	c := d.cluster
	if d.entry != nil {
		d.spareEntry()
	}
	var victim *harness.Process
	if f.Victim != nil {
		victim = f.Victim(c)
	}
	return func() { f.Strike(c, victim) }, func() { f.Heal(c, victim) }
}

// spareEntry moves leadership away from the clients' node, so that this node survives the next fault.
// The new leader then gets as much time to settle as one that follows a fault. In its first second,
// followers would wait longer for it.
func (d *dengine) spareEntry() {
	c := d.cluster
	if c.Leader() != d.entry {
		return
	}
	harness.Eventually(c.T, "another leader than "+d.entry.Name, func() error {
		if c.Leader() != d.entry {
			return nil
		}
		return d.entry.Transfer(follower(c).Name)
	})
	c.WaitReady()
	time.Sleep(d.settle)
}

// check implements system.
func (d *dengine) check(l *load.Load) []load.Violation {
	if d.bank != nil {
		return d.bank.check(d.cluster)
	}
	return CheckNodes(l, d.cluster)
}
