//go:build !faults

package consensus

// Fault injection is disabled without the "faults" build tag; see faults.go.

func faultBlindResend() bool { return false }
