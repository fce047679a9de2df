//go:build faults

package kv

// ReadableFormat is the newest format that this program reads and writes.
var ReadableFormat uint64 = FormatNewest

// SimulateUpgrade pretends that the next version has a new format, which introduces OpMemberName.
// The program then behaves as that version if isUpgraded is true, and else as the version before.
// It must be called before a node starts.
func SimulateUpgrade(isUpgraded bool) {
	introduced[OpMemberName] = FormatNewest + 1
	if isUpgraded {
		ReadableFormat = FormatNewest + 1
	}
}

// SkipsRanges breaks transactions on purpose: the checks of prefixes always hold.
var SkipsRanges bool

func skipsCheck(c *Check) bool { return SkipsRanges && c.Range.IsPrefix }

// ExpiresSilently breaks Items.Changes on purpose: it reports no key that has expired.
var ExpiresSilently bool

func hidesRemoval(old Item) bool { return ExpiresSilently && old.Deadline != 0 }

// ClockAhead breaks expiry on purpose, unless it is nil: keys expire this many nanoseconds early.
var ClockAhead func() uint64

func expiresEarly() uint64 {
	if ClockAhead == nil {
		return 0
	}
	return ClockAhead()
}
