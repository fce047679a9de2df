//go:build race

package harness

// Race reports whether tests run with the race detector. The programs are then built with it too.
const Race = true
