//go:build !race

package sock

// These are no-ops without the race detector; see race.go.
func raceRelease() {}
func raceAcquire() {}
