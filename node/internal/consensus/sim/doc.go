// Package sim runs clusters in virtual time (testing/synctest). It has only tests.
//
// Each node is a whole engine, with hashicorp/raft, TLS and real files. The network is in memory
// (network_test.go). It has delay, bandwidth and cuts, a firewall (firewall_test.go), and a queue that
// stands for a slow processor.
// Disks can be slow or hang. Computing takes no virtual time, so the load of the machine does not
// move the results, and a scenario can assert milliseconds.
//
// In every test, a probe in each node (probe_test.go) reports what the node stores, sends and applies,
// and invariants_test.go checks Raft's invariants at that moment. A failure names the broken invariant.
//
// Scenarios state one promise each. Random schedules (schedule_test.go) mix the faults (faults_test.go)
// with requests of all kinds (workload_test.go), and a model checks each response (model_test.go).
// "make sim MINUTES=10" runs more of them than "make test-all" does. DESIGN.md explains the checks.
//
// It is virtual time, not determinism: a seed repeats the faults, but not the order of goroutines.
// So a test that fails prints its faults, and the logs of the nodes.
//
// The simulator has no kernel, no power failures and no balancer. It delays only the writes of the log,
// the term and the vote, and the timers of a paused node go on. Tests with real processes cover the rest.
//
// Virtual time stands still while a goroutine waits for a sync.Mutex. If a test hangs, the dump of
// its goroutines names the mutex whose holder waits for a timer. Make that one a syncs.Mutex.
package sim
