package failover

import (
	"crypto/tls"
	"path/filepath"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/load"
	"github.com/dengine/dengine/test/harness"
)

// A system is a running dengine or etcd cluster.
type system interface {
	// prepare picks a victim and returns functions that inject and heal the fault. heal blocks
	// until the cluster has fully recovered.
	prepare(Fault) (strike, heal func())

	// check verifies each member's data against the responses that the load received. The load must
	// be stopped first.
	check(*load.Load) []load.Violation
}

// A target describes where and how to send load to a system.
type target struct {
	addr    string       // address that clients connect to
	tls     *tls.Config  // nil if TLS is disabled
	service load.Service // if nil, the load uses /kv
	dir     string       // a directory on the same disk as the members' data
}

// startSystem starts the cluster and frontend described by s.
func startSystem(t harness.T, s Setup) (system, target) {
	t.Helper()
	if s.Front.IsEtcd {
		return startEtcd(t, s)
	}
	return startDengine(t, s)
}

// dengine implements system for a dengine cluster.
type dengine struct {
	cluster *harness.Cluster
	bank    *bank            // if nil, the load uses /kv
	entry   *harness.Process // the node that clients connect to; nil if they use a proxy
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

// demoteEntryNode moves leadership away from the node that clients connect to, so that it survives
// the next fault. It then lets the new leader settle for as long as it would after a fault, because
// followers use a longer timeout during a leader's first second.
func (d *dengine) spareEntry() {
	c := d.cluster
	if c.Leader() != d.entry {
		return
	}

	harness.Eventually(c.T, "a leader other than "+d.entry.Name, func() error {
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
