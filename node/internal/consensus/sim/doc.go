// Package sim runs clusters in virtual time (testing/synctest). It contains only tests.
//
// Each node is a complete engine, with hashicorp/raft, TLS and real files. The in-memory network
// (network_test.go) models latency, bandwidth and partitions, a firewall (firewall_test.go), and a
// queue that simulates a slow CPU. Disks can be slow or stall. Computation takes no virtual time, so
// results do not depend on machine load and scenarios can assert timings to the millisecond.
//
// Each scenario tests one guarantee. Random schedules (schedule_test.go) mix faults with all kinds of
// requests (workload_test.go). "make sim MINUTES=10" runs more of them than "make test-all" does.
// DESIGN.md describes the checks, the faults and what the simulator leaves out.
//
// The simulation is not deterministic: a seed reproduces the faults but not goroutine scheduling.
// A failing test therefore prints its faults and the nodes' logs.
//
// Virtual time does not advance while a goroutine is waiting for a sync.Mutex. If a test hangs, look in
// the goroutine dump for a mutex whose holder is waiting for a timer, and change it to a syncs.Mutex.
package sim
