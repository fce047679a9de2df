// Package matrix tests that no kind of request notices any kind of fault. It consists only of
// tests.
//
// A row (rows_test.go) is a kind of request. A column (faults_test.go) is a fault. Each column is a
// trial (trial_test.go) that starts real nodes behind dengine-lb, connects them with delayed links,
// and injects the fault while the clients of all rows are running. The clients never retry.
//
// A cell fails if a request gets an error or a wrong response, is cut off, is lost or applied twice,
// or is still waiting several seconds after the cluster has recovered. The only failures allowed are
// the exceptions (exceptions_test.go) that docs/guarantees.md lists under guarantee 5.
//
// Event streams and WebSockets (streams_test.go) must be current or end, and may only end on a node that
// is in trouble. Their clients then reconnect.
//
// See docs/internals/testing.md for how to run and extend the matrix.
package matrix
