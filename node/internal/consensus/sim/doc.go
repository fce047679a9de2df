// Package sim runs clusters in virtual time (testing/synctest). It contains only tests.
//
// Each node is a complete engine, with hashicorp/raft, TLS and real files. The in-memory network
// (network_test.go) models latency, bandwidth and partitions, a firewall (firewall_test.go), and a
// queue that simulates a slow CPU. Disks can be slow or stall. Computation takes no virtual time, so
// results do not depend on machine load and scenarios can assert timings to the millisecond.
//
// In every test, a probe in each node (probe_test.go) reports what the node stores, sends and applies,
// and invariants_test.go checks Raft's invariants as it happens. A failure identifies the broken invariant.
//
// Each scenario tests one guarantee. Random schedules (schedule_test.go) mix faults (faults_test.go)
// with all kinds of requests (workload_test.go), and a model checks every response (model_test.go).
// "make sim MINUTES=10" runs more of them than "make test-all" does. See DESIGN.md for the checks.
//
// The simulation is not deterministic: a seed reproduces the faults but not goroutine scheduling.
// A failing test therefore prints its faults and the nodes' logs.
//
// The simulator does not model the kernel, power failures or the balancer. It only delays writes to the
// log, term and vote, and a paused node's timers keep running. Tests with real processes cover the rest.
//
// Virtual time does not advance while a goroutine is waiting for a sync.Mutex. If a test hangs, look in
// the goroutine dump for a mutex whose holder is waiting for a timer, and change it to a syncs.Mutex.
package sim
