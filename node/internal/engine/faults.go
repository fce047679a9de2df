//go:build faults

package engine

import (
	"os"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/kv"
)

// init makes the node behave like one of two versions with different formats, if
// DENGINE_FAULT_VERSION is "older" or "newer". With DENGINE_FAULT_SKIP_RANGES=1, the node does not
// check the ranges that transactions have scanned. With DENGINE_FAULT_OWN_CLOCK=1, keys expire early
// if the node's wall clock is ahead. With DENGINE_FAULT_SILENT_EXPIRY=1, lists of changes lack the
// keys that have expired.
func init() {
	if os.Getenv("DENGINE_FAULT_OWN_CLOCK") == "1" {
		kv.ClockAhead = func() uint64 { return uint64(max(0, clock.Now().Unix()-time.Now().Unix())) * 1e9 }
	}
	kv.SkipsRanges = os.Getenv("DENGINE_FAULT_SKIP_RANGES") == "1"
	kv.ExpiresSilently = os.Getenv("DENGINE_FAULT_SILENT_EXPIRY") == "1"
	if version := os.Getenv("DENGINE_FAULT_VERSION"); version != "" {
		kv.SimulateUpgrade(version == "newer")
	}
}

// faultDropDedupID removes the deduplication ids of writes if DENGINE_FAULT_NO_DEDUPLICATION is 1.
// Tests must then notice writes that were executed twice.
func faultDropDedupID(c *kv.Command) {
	if os.Getenv("DENGINE_FAULT_NO_DEDUPLICATION") == "1" {
		c.ID = kv.DedupID{}
	}
}

// faultStaleReads reports whether all reads see the current state of the node, regardless of their
// level (DENGINE_FAULT_STALE_READS=1). Tests must then notice stale reads.
func faultStaleReads() bool { return os.Getenv("DENGINE_FAULT_STALE_READS") == "1" }
