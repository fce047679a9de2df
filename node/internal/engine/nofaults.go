//go:build !faults

package engine

import "github.com/dengine/dengine/node/internal/kv"

// Fault injection is compiled out unless the faults build tag is set; see faults.go.

func faultDropDedupID(*kv.Command) {}

func faultStaleReads() bool { return false }
