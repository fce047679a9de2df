// Package sim runs clusters in virtual time (testing/synctest). It contains only tests.
//
// Each node is a complete engine, with hashicorp/raft, TLS and real files. The in-memory network
// (network_test.go) models latency, bandwidth and partitions, a firewall (firewall_test.go), and a
// queue that simulates a slow CPU. Disks can be slow or stall. Computation takes no virtual time, so
// results do not depend on machine load and scenarios can assert timings to the millisecond.
//
// Each scenario tests one guarantee. Random schedules (schedule_test.go) mix faults with all kinds of
// requests (workload_test.go). "make sim MINUTES=10" runs more of them than "make test-all" does.
// docs/internals/testing.md introduces the three layers of checks.
//
// The simulation is not deterministic: a seed reproduces the faults but not goroutine scheduling.
// A failing test therefore prints its faults and the nodes' logs.
//
// Virtual time does not advance while a goroutine is waiting for a sync.Mutex. If a test hangs, look in
// the goroutine dump for a mutex whose holder is waiting for a timer, and change it to a syncs.Mutex.
//
// # How the checks work
//
// The probe (consensus.Probe, probe_test.go) instruments three things in each node: the log files
// (below all queues and caches), raft's transport and raft's state machine. It reads the term, the
// vote and the snapshot name directly from the data directory. It runs on the node's own
// goroutines, with a single mutex guarding the ledger and the model.
//
// The ledger keeps a copy of each member's disk that persists across restarts. It considers an
// entry committed as soon as any node is about to apply it, and then applies it to a reference
// state machine that never restarts or loads a snapshot. Each node's state is compared with the
// reference on every start, after every snapshot install, after every 64th batch and at the end of
// a schedule.
//
// The model is a plain map. The workload tags every write so that the model can look up the
// client's request. The model executes that request at the write's position in the log, which gives
// it the expected response without any searching. A linearizable read must see every entry that any
// node had applied when the read started. This is stricter than seeing all acknowledged writes, but
// ReadIndex guarantees it. The read must also take at least one round trip. Anything faster must
// have relied on a clock or an old confirmation, even if it returned the right value.
//
// # Faults
//
// Each schedule injects ten faults (faults_test.go). Some fire at a random time, some during a
// burst of writes, and some on an event such as a vote. In the last case, the probe blocks the
// node's goroutine until the fault has been injected. Half of the schedules also include a
// membership change. There is never more than one, so a majority of the disks always survives.
//
// A second kind of schedule (lineage_test.go) moves a cluster to other hosts among stray copies, and
// ends with rival recoveries or an idle successor.
//
// # Adding a check
//
// Put the check at the point where the rule would first be violated, add its name to the list of
// invariants, and add a case to checks_test.go. Then introduce the bug in the real code and confirm
// that "make sim" fails. A scenario that deliberately violates one of Raft's assumptions calls
// waive to list the invariants that no longer apply.
//
// # Limits
//
//   - The simulator does not model the kernel or power failures, and it only delays writes to the
//     log, the term and the vote. Tests with real processes cover the rest.
//   - A write counts as durable as soon as the log store returns, so the simulator cannot detect a
//     missing fsync. The power failure tests cover that.
//   - The workload calls the engine package directly, bypassing HTTP and the balancer. It never
//     fills the quota or the disk.
//   - Pausing a node delays its messages, disk writes and state machine. Its timers keep running,
//     because all nodes share one virtual clock.
package sim
