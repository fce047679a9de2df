//go:build !faults

package kv

// ReadableFormat is the newest format that this binary can read and write.
const ReadableFormat = FormatNewest

func faultSkipCheck(*Check) bool { return false }

func faultHideRemoval(Item) bool { return false }

func faultClockSkew() uint64 { return 0 }
