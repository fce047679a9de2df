//go:build !faults

package engine

import "github.com/dengine/dengine/node/internal/kv"

// Only builds with the tag faults have these faults for tests: see faults.go.

func spoilIdentity(*kv.Command) {}

func staleReads() bool { return false }

func resendsBlindly() bool { return false }
