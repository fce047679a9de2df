//go:build !race

package harness

// Race reports whether the race detector is enabled. If so, the programs under test are built with
// it too.
const Race = false
