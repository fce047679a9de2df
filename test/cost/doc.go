// Package cost holds benchmarks that measure the CPU time of each feature, through the real programs
// and on inputs of several sizes. They are meant for finding costs that grow faster than the work:
//
//	go test ./test/cost -bench . -benchtime 20x
//
// To measure the servers of another revision, add -programs with the directory of its binaries.
package cost
