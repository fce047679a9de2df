//go:build portable

package harness

// The tests were built with the tag portable, so the programs are too.
const portable = true
