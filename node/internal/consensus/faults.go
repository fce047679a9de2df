//go:build faults

package consensus

import "os"

// faultBlindResend reports whether a follower sends a write again when its connection to the leader
// breaks (DENGINE_FAULT_BLIND_RESEND=1). Tests must then notice writes that were executed twice.
func faultBlindResend() bool { return os.Getenv("DENGINE_FAULT_BLIND_RESEND") == "1" }
