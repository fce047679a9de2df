//go:build !faults

package kv

// ReadableFormat is the newest format that this binary can read and write.
const ReadableFormat = FormatNewest

func skipsCheck(*Check) bool { return false }

func hidesRemoval(Item) bool { return false }

func expiresEarly() uint64 { return 0 }
