//go:build !faults

package engine

import "github.com/dengine/dengine/node/internal/kv"

// Only builds with the tag faults have these faults for tests: see faults.go.

func faultDropDedupID(*kv.Command) {}

func faultStaleReads() bool { return false }
