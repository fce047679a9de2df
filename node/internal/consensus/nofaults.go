//go:build !faults

package consensus

// Only builds with the tag faults have this fault for tests: see faults.go.

func faultBlindResend() bool { return false }
