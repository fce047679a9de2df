// Package benchmark contains code shared by the programs under bench. It generates closed-loop
// load, interleaves the systems being compared, stores their results and formats them. The choice
// of workloads and targets is left to the callers.
//
// # Measuring
//
// A comparison is measured in rounds, in each of which every system has one turn:
//
//	run := benchmark.NewRun(t, "bench/results", "gateway")
//	run.Versions["haproxy"] = version
//	for range rounds {
//		run.Add(benchmark.Interleave(balancers, func(b balancer, round *benchmark.Round) {
//			pause, failed := measure(b)
//			round.Record(benchmark.Key{System: b.name, Workload: "leader killed"},
//				benchmark.Values{benchmark.Pause: pause, benchmark.Failed: failed})
//		}))
//	}
//	fmt.Print(run.Results().EventTable())
//
// Systems that are measured at the same time, such as balancers in front of one cluster, share a
// single turn; see [Together].
//
// [Run.Add] appends the round to those that earlier runs have stored for the same code and machine,
// unless other processes were using the CPU (see [MaxBusy]). No other rule drops a round. Rounds
// are only comparable if they were measured in the same way, so a program must not store them when a
// flag has changed the method, for example the length of a measurement.
//
// # Publishing
//
// A [Figure] is the median and range of all the rounds of the latest revision that measured it.
// Command redraw reads the figures with [Read], and puts its tables between the markers in the docs;
// see [FillTables]. To publish a new table, add it to that command's list and add its markers to a page.
package benchmark
