//go:build faults

package engine

import (
	"os"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/kv"
)

// init injects the faults selected by these environment variables:
//
//   - DENGINE_FAULT_VERSION=older or newer simulates one of two releases with different formats.
//   - DENGINE_FAULT_SKIP_RANGES=1 skips the checks on ranges that a transaction has scanned.
//   - DENGINE_FAULT_OWN_CLOCK=1 expires keys early if the node's wall clock is ahead.
//   - DENGINE_FAULT_SILENT_EXPIRY=1 omits expired keys when listing changes.
func init() {
	if os.Getenv("DENGINE_FAULT_OWN_CLOCK") == "1" {
		kv.ClockAhead = func() uint64 { return uint64(max(0, clock.Now().Unix()-time.Now().Unix())) * 1e9 }
	}
	kv.SkipRangeChecks = os.Getenv("DENGINE_FAULT_SKIP_RANGES") == "1"
	kv.ExpireSilently = os.Getenv("DENGINE_FAULT_SILENT_EXPIRY") == "1"
	if version := os.Getenv("DENGINE_FAULT_VERSION"); version != "" {
		kv.SimulateUpgrade(version == "newer")
	}
}

// faultDropDedupID clears c's deduplication ID if DENGINE_FAULT_NO_DEDUPLICATION=1. It is used to
// verify that the tests catch writes that are executed twice.
func faultDropDedupID(c *kv.Command) {
	if os.Getenv("DENGINE_FAULT_NO_DEDUPLICATION") == "1" {
		c.ID = kv.DedupID{}
	}
}

// faultStaleReads reports whether DENGINE_FAULT_STALE_READS=1, which serves every read from the
// local state regardless of its level. It is used to verify that the tests catch stale reads.
func faultStaleReads() bool { return os.Getenv("DENGINE_FAULT_STALE_READS") == "1" }
