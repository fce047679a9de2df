package main

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
)

// goroutineCounts are the numbers of concurrent callers to measure.
var goroutineCounts = []int{1, 64, 256}

// allSetupsAt is the number of callers at which every setup is measured. To save time, the other
// numbers only cover shared clients, which are etcd's fastest setup.
const allSetupsAt = 64

// Names of the client setups in the results.
const (
	ourShared    = "dengine, one shared client"
	ourSeparate  = "dengine, per-goroutine clients"
	ourCancelled = ourShared + ", 3% cancelled"
	ourInvalid   = ourShared + ", 0.1% invalid"
	etcdShared   = "etcd, one shared client"
	etcdPooled   = "etcd, four shared clients"
	etcdSeparate = "etcd, per-goroutine clients"
	etcdFastest  = "etcd, fastest setup"
)

// clientSuite compares our Go client, through the balancer, with etcd's client at its leader.
// Unlike the other suites, it includes all the CPU time that a Go program spends on a call to
// dengine.
func clientSuite() suite {
	s := suite{
		name: "clients", seconds: 1, targets: clientTargets, versions: etcdVersion,
	}
	for _, op := range clientOps {
		s.groups = append(s.groups, group{"client-" + op.name, op.measure})
	}
	s.groups = append(s.groups,
		group{"client-contended-lock", measureContendedLock}, group{"client-documents", measureDocuments}, group{"client-watchers", measureWatchers})
	return s
}

func clientTargets() (targets []benchmark.Target) {
	for _, op := range clientOps {
		for _, n := range goroutineCounts {
			targets = append(targets, op.targets(n)...)
		}
	}
	return slices.Concat(targets, contendedLockTargets(), documentTargets(), watcherTargets())
}

// targets returns the ratios to report for n goroutines. Those that weren't measured are ignored.
func (op clientOp) targets(n int) []benchmark.Target {
	ratio := func(name, subject, baseline string, atLeast float64) benchmark.Target {
		return benchmark.Target{
			Name: op.name + ", " + name, Subject: op.key(subject, n), Baseline: op.key(baseline, n),
			Metric: benchmark.PerSecond, AtLeast: atLeast,
		}
	}

	throughput := ratio("one shared client / etcd", ourShared, etcdFastest, op.minShared[n])
	latency := ratio("p99 of one shared client / etcd", ourShared, etcdFastest, 0)
	latency.Metric = benchmark.P99
	if n > 1 {
		latency.AtMost = op.maxSharedP99
	}

	if op.isLarge {
		perCPU := ratio("calls per CPU second / etcd's", ourShared, etcdFastest, 1)
		perCPU.Metric = benchmark.PerCPU
		return []benchmark.Target{throughput, perCPU}
	}

	return []benchmark.Target{
		throughput,
		latency,
		ratio("separate clients / etcd's", ourSeparate, etcdSeparate, op.minSeparate),
		ratio("3% cancelled / none", ourCancelled, ourShared, 0.9),
		ratio("0.1% invalid / none", ourInvalid, ourShared, 0.9),
	}
}

func (op clientOp) key(setup string, goroutines int) benchmark.Key {
	return benchmark.Key{System: setup, Workload: op.name, Connections: goroutines}
}

// measure runs one round of the operation in every setup.
func (op clientOp) measure(b *bench, t harness.T) {
	// callLoad has already opened the connections, so a short warm-up is enough.
	b.window.WarmUp = 250 * time.Millisecond

	e := startEtcd(t)
	d := startDengine(t, harness.Options{})

	for _, n := range goroutineCounts {
		if op.isLarge && n > 1 {
			break
		}

		variants := op.sharedVariants(t, d, e, n)
		if n == allSetupsAt {
			variants = append(variants, op.ours(t, d, ourSeparate, n, op.dengine), op.theirs(t, e, etcdSeparate, n))
			if op.invalid != nil {
				variants = append(variants,
					op.ours(t, d, ourCancelled, 1, op.sometimesCancelled), op.ours(t, d, ourInvalid, 1, op.sometimesInvalid))
			}
		}
		op.measureRound(b, t, n, variants)
	}
}

func (op clientOp) ours(t harness.T, d *dengine, setup string, clients int, newCall dengineCaller) variant {
	return variant{withBalancer{d}, func(n int) measurement { return d.clientLoad(t, op.key(setup, n), clients, newCall) }}
}

func (op clientOp) theirs(t harness.T, e *etcd, setup string, clients int) variant {
	return variant{e, func(n int) measurement { return e.clientLoad(t, op.key(setup, n), clients, op.etcd) }}
}

// sharedVariants returns the setups in which n goroutines share clients.
func (op clientOp) sharedVariants(t harness.T, d *dengine, e *etcd, n int) []variant {
	variants := []variant{op.theirs(t, e, etcdShared, 1), op.ours(t, d, ourShared, 1, op.dengine)}
	if n > 1 {
		variants = append(variants, op.theirs(t, e, etcdPooled, etcdClients))
	}
	return variants
}

// measureRound measures each variant once with n goroutines.
func (op clientOp) measureRound(b *bench, t harness.T, n int, variants []variant) {
	round := interleave(b, variants, func(v variant) { b.measure(t, v.cluster, v.load(n)) })
	op.recordFastestEtcd(round, n)
	b.add(round)
}

// recordFastestEtcd records the round's fastest etcd setup as the baseline for our shared client.
func (op clientOp) recordFastestEtcd(round *benchmark.Round, goroutines int) {
	var fastest benchmark.Values
	for _, setup := range []string{etcdShared, etcdPooled, etcdSeparate} {
		if v := round.Find(op.key(setup, goroutines)); v[benchmark.PerSecond] > fastest[benchmark.PerSecond] {
			fastest = v
		}
	}
	if fastest != nil {
		round.Record(op.key(etcdFastest, goroutines), fastest)
	}
}

// callLoad returns a load with one goroutine per call. It first makes each call once, so that
// connecting is not measured. Every call gets its own cancellable context, as in an HTTP handler.
func callLoad(t harness.T, calls []call) benchmark.Load {
	t.Helper()
	run := func(worker int) error {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		return calls[worker](ctx)
	}

	errs := make([]error, len(calls))
	var wg sync.WaitGroup
	for worker := range calls {
		wg.Go(func() { errs[worker] = run(worker) })
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}

	return benchmark.Clients(len(calls), func(worker int) func() error {
		return func() error { return run(worker) }
	})
}
