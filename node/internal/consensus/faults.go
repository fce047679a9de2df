//go:build faults

package consensus

import "os"

// faultBlindResend reports whether DENGINE_FAULT_BLIND_RESEND=1 is set. This injected bug makes a
// follower resend a write whenever its connection to the leader breaks, to verify that the tests
// detect duplicate writes.
func faultBlindResend() bool { return os.Getenv("DENGINE_FAULT_BLIND_RESEND") == "1" }
