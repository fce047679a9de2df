package failover

import (
	"crypto/tls"
	"path/filepath"
	"slices"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/harness"
)

// A system is a running dengine or etcd cluster.
type system interface {
	// prepare picks a victim and returns functions that inject and heal the fault. heal blocks
	// until the cluster has fully recovered.
	prepare(Fault) (inject, heal func())

	// check verifies each member's data against the responses that the load received. The load must
	// be stopped first.
	check(*loadgen.Load) []loadgen.Violation
}

// A target describes where and how to send load to a system.
type target struct {
	addr    string          // address that clients connect to
	tls     *tls.Config     // nil if TLS is disabled
	service loadgen.Service // if nil, the load uses /kv
	dir     string          // a directory on the same disk as the members' data
}

// startSystem starts the cluster and frontend described by s.
func startSystem(t harness.T, s Setup) (system, target) {
	t.Helper()
	if s.Frontend.IsEtcd {
		return startEtcd(t, s)
	}
	return startDengine(t, s)
}

// dengine implements system for a dengine cluster.
type dengine struct {
	cluster   *harness.Cluster
	bank      *bank            // if nil, the load uses /kv
	entryNode *harness.Process // the node that clients connect to; nil if they use a proxy
	settle    time.Duration    // see Setup.Settle
}

func startDengine(t harness.T, s Setup) (*dengine, target) {
	t.Helper()
	o := s.Fault.Options
	o.NoLB = s.Frontend.ThirdParty() || s.Frontend.Direct
	o.TLS, o.Programs = s.Frontend.TLS, s.Frontend.Programs
	o.NodeArgs = slices.Concat(o.NodeArgs, s.Frontend.NodeArgs)
	c := harness.Start(t, o)

	d := &dengine{cluster: c, settle: s.Settle}
	tgt := target{tls: c.TLS, dir: filepath.Dir(c.Nodes[0].Dir)}
	if s.Frontend.Direct {
		d.entryNode = follower(c)
		tgt.addr = d.entryNode.HTTP
	} else {
		tgt.addr = s.Frontend.Start(t, c, s.Root)
	}
	if o.Bank {
		d.bank = new(bank)
		tgt.service = d.bank
	}
	return d, tgt
}

// prepare implements system.
func (d *dengine) prepare(f Fault) (inject, heal func()) {
	c := d.cluster
	if d.entryNode != nil {
		d.demoteEntryNode()
	}
	var victim *harness.Process
	if f.Victim != nil {
		victim = f.Victim(c)
	}
	return func() { f.Inject(c, victim) }, func() { f.Heal(c, victim) }
}

// demoteEntryNode moves leadership away from the node that clients connect to, so that it survives
// the next fault. It then lets the new leader settle for as long as it would after a fault, because
// followers use a longer timeout during a leader's first second.
func (d *dengine) demoteEntryNode() {
	c := d.cluster
	if c.Leader() != d.entryNode {
		return
	}

	harness.Eventually(c.T, "a leader other than "+d.entryNode.Name, func() error {
		if c.Leader() != d.entryNode {
			return nil
		}
		return d.entryNode.Transfer(follower(c).Name)
	})
	c.WaitReady()
	time.Sleep(d.settle)
}

// check implements system.
func (d *dengine) check(l *loadgen.Load) []loadgen.Violation {
	if d.bank != nil {
		return d.bank.check(d.cluster)
	}
	return CheckNodes(l, d.cluster)
}
