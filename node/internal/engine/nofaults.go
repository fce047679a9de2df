//go:build !faults

package engine

import "github.com/dengine/dengine/node/internal/kv"

// These test faults exist only in builds with the faults tag; see faults.go.

func faultDropDedupID(*kv.Command) {}

func faultStaleReads() bool { return false }
