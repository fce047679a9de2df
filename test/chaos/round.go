// Package chaos runs rounds. In a round, faults are caused in a fresh cluster while clients write and read, and then
// the history of all operations is checked. A failed round leaves its evidence, and the command that repeats it.
//
// Package nemesis causes the faults, workload has the clients, history the operations, and checker the rules that a
// history must follow. test/chaos/cmd chooses the rounds, and package harness runs the cluster.
package chaos

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/nemesis"
	"github.com/dengine/dengine/test/chaos/workload"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/stats"
)

// Setup describes a round.
type Setup struct {
	Reads    workload.Consistency
	Faults   []nemesis.Fault // one fault, or two that are caused independently of each other
	Nodes    int             // 3 or 5; 0: 3
	Store    string          // bolt or wal; empty: bolt
	Lasts    time.Duration   // duration of the faults; the round takes a little longer
	Seed     uint64          // seed of all random choices
	Load     workload.Profile
	Evidence string // directory for the evidence of failed rounds; empty: the system's directory for temporary files
}

// complete returns the setup with its defaults.
func (s Setup) complete() Setup {
	if s.Nodes == 0 {
		s.Nodes = 3
	}
	if s.Store == "" {
		s.Store = "bolt"
	}
	return s
}

// Command returns the command that repeats the round, with the same random choices but not the same timing.
func (s Setup) Command() string {
	s = s.complete()
	out := fmt.Sprintf("make chaos ROUNDS=1 LEVEL=%s FAULTS=%s NODES=%d STORE=%s SECONDS=%.0f SEED=%d",
		s.Reads.Level, nemesis.Names(s.Faults), s.Nodes, s.Store, s.Lasts.Seconds(), s.Seed)
	if s.Reads.MaxStaleness > 0 {
		out += fmt.Sprintf(" STALENESS=%v", s.Reads.MaxStaleness)
	}
	return out
}

// Options returns the options of a cluster for the round. The nodes take snapshots all the time, and keep few log
// entries behind them. With lasting slowness, they have the default timeouts, for which dengine promises writes.
func (s Setup) Options() harness.Options {
	s = s.complete() // so that Command describes this cluster
	o := nemesis.Options(s.Faults, s.Nodes)
	o.Bank = true
	o.NodeArgs = []string{"--log-store", s.Store, "--snapshot-threshold", "200", "--snapshot-interval", "500ms", "--trailing-logs", "100"}
	if !slices.ContainsFunc(s.Faults, func(f nemesis.Fault) bool { return f.Lasting }) {
		o.NodeArgs = append(o.NodeArgs, s.Reads.NodeArgs()...)
	}
	return o
}

// round is a running round.
type round struct {
	Setup
	c         *harness.Cluster
	faulty    *nemesis.Cluster // c with its current faults
	load      *workload.Load
	leaks     *leakWatch
	term      uint64 // term at the start
	snapshots int    // installed before the round
	done      bool
}

// Run runs a round and checks its history. It fails t only if the round cannot be completed, for example because the
// cluster does not recover. The caller handles the verdict. In both cases, a failed round leaves its evidence.
func Run(t harness.T, c *harness.Cluster, s Setup) Row {
	t.Helper()
	if err := s.Load.Validate(); err != nil {
		t.Fatal(err)
	}
	r := &round{Setup: s, c: c, faulty: nemesis.New(c), term: newestTerm(c)}
	r.snapshots = r.faulty.Snapshots()
	r.load = workload.New(s.Load, s.Reads, fmt.Sprintf("%s-%x-", nemesis.Names(s.Faults), s.Seed))
	t.Cleanup(func() { r.end(t) })
	r.leaks = watchLeaks(c, sampleEvery)
	t.Cleanup(r.leaks.stop)
	r.load.Start(s.Seed, targets(c, s.Load))
	r.load.Await(t, s.Load.Registers)
	before, since := len(r.load.History()), time.Now()
	time.Sleep(max(500*time.Millisecond, s.Lasts/12)) // a measurement of fixed length
	healthy := float64(len(r.load.History())-before) / time.Since(since).Seconds()
	r.faulty.Attack(s.Faults, s.Lasts, s.Seed, r.load.Now)
	t.Logf("%s, %s: %d faults, %d operations", s.Reads, nemesis.Names(s.Faults), len(r.faulty.Events()), len(r.load.History()))
	r.load.Stop()
	r.leaks.stop()
	r.load.ReadAll(t)
	row := r.row(healthy)
	r.judge(t, &row)
	r.done = true
	return row
}

// targets returns the balancer and all nodes. Clients of nodes do not use the relays, so that they also reach a node
// that is cut off from the others.
func targets(c *harness.Cluster, p workload.Profile) []workload.Target {
	out := []workload.Target{{Name: "lb", Addr: c.Front, Clients: p.Balancer}}
	for _, n := range c.Nodes {
		out = append(out, workload.Target{Name: n.Name, Addr: n.HTTP, Clients: p.Direct})
	}
	return out
}

// newestTerm returns the newest term that a node knows.
func newestTerm(c *harness.Cluster) (newest uint64) {
	for _, p := range c.Nodes {
		if report, err := c.Role(p); err == nil {
			newest = max(newest, report.Term)
		}
	}
	return newest
}

// judge sets the verdict, and saves the evidence of a failed round.
func (r *round) judge(t harness.T, row *Row) {
	levels, grew := r.leaks.judge()
	row.Levels = levels
	f, unexplained := r.load.Check(), r.faulty.Finding()
	switch {
	case f != nil:
		row.Verdict = fmt.Sprintf("%s: %s", f.Key, f.What)
	case unexplained != "":
		row.Verdict = unexplained
	case grew != "":
		row.Verdict = grew
	case len(r.Faults) == 1 && r.Faults[0].Snapshots && row.Snapshots == 0: // a second fault may prevent them
		row.Verdict = "no follower installed a snapshot, so that was not tested"
	default:
		row.Verdict = Passed
		return
	}
	row.Evidence = r.save(t, row.Verdict, f)
}

// end saves the evidence of a round that was not completed.
func (r *round) end(t harness.T) {
	r.load.Stop()
	if !r.done && t.Failed() {
		r.save(t, "the round was not completed", nil)
	}
}

// evidence is the file that a failed round leaves beside its history, picture and logs.
type evidence struct {
	Verdict string          `json:"verdict"`
	Command string          `json:"command"` // command that repeats the round
	Faults  []nemesis.Event `json:"faults"`
}

// pictureTime is the time limit for the search for a picture.
const pictureTime = 20 * time.Second

// save writes the evidence of a failed round into a new directory, and returns its name.
func (r *round) save(t harness.T, verdict string, f *checker.Finding) string {
	t.Helper()
	dir, err := r.directory()
	if err != nil {
		t.Errorf("save the evidence: %v", err)
		return ""
	}
	file := func(name string) string { return filepath.Join(dir, name) }
	errs := []error{
		stats.Save(file("round.json"), evidence{verdict, r.Command(), r.faulty.Events()}),
		stats.Save(file("history.json"), r.load.History()),
	}
	if f != nil && f.Register {
		errs = append(errs, checker.Picture(r.load.History(), f.Key, file("picture.html"), pictureTime))
	}
	for _, p := range r.c.All() {
		errs = append(errs, os.WriteFile(file(p.Name+".log"), []byte(p.Log()), 0o600))
	}
	for _, err := range errs {
		if err != nil {
			t.Errorf("save the evidence: %v", err)
		}
	}
	t.Logf("%s\n  evidence: %s\n  repeat:   %s", verdict, dir, r.Command())
	return dir
}

// directory creates the directory for the evidence.
func (s Setup) directory() (string, error) {
	if s.Evidence != "" {
		if err := os.MkdirAll(s.Evidence, 0o755); err != nil {
			return "", err
		}
	}
	return os.MkdirTemp(s.Evidence, fmt.Sprintf("dengine-chaos-%s-%s-%d-", s.Reads.Level, nemesis.Names(s.Faults), s.Seed))
}
