//go:build faults

package kv

// ReadableFormat is the newest format that this binary can read and write.
var ReadableFormat uint64 = FormatNewest

// SimulateUpgrade pretends that OpMemberName was introduced by a new format in the next release.
// The binary acts as that release if upgraded is true, and as the previous one otherwise. It must
// be called before any node starts.
func SimulateUpgrade(upgraded bool) {
	introduced[OpMemberName] = FormatNewest + 1
	if upgraded {
		ReadableFormat = FormatNewest + 1
	}
}

// SkipRangeChecks injects a bug that makes every prefix check in a transaction pass.
var SkipRangeChecks bool

func faultSkipCheck(c *Check) bool { return SkipRangeChecks && c.Range.IsPrefix }

// ExpireSilently injects a bug that makes Items.Changes omit expired keys.
var ExpireSilently bool

func faultHideRemoval(old Item) bool { return ExpireSilently && old.Deadline != 0 }

// ClockAhead, if non-nil, injects a bug that makes keys expire early by the returned number of
// nanoseconds.
var ClockAhead func() uint64

func faultClockSkew() uint64 {
	if ClockAhead == nil {
		return 0
	}
	return ClockAhead()
}
