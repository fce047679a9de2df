//go:build faults

package command

import (
	"github.com/dengine/dengine/internal/program/settings"
	"github.com/dengine/dengine/node/internal/engine"
)

// testSettings returns the settings that are only meant for tests and benchmarks.
func testSettings(c *engine.Config) []settings.Setting {
	return []settings.Setting{
		{Name: "commit-timeout", Category: "Testing", Usage: "ask the leader for new commits every `DURATION`", Value: settings.Duration(&c.CommitTimeout)},
		{Name: "snapshot-threshold", Category: "Testing", Usage: "take a snapshot after `N` log entries\n" +
			"If 0, the number is derived from the size of the state.", Value: settings.Int(&c.SnapshotThreshold)},
		{Name: "snapshot-interval", Category: "Testing", Usage: "check if a snapshot is due every `DURATION`\n" +
			"The interval is randomised, up to twice this value.", Value: settings.Duration(&c.SnapshotInterval)},
		{Name: "snapshot-bytes", Category: "Testing", Usage: "take a snapshot when the log reaches `SIZE`\n" +
			"If 0, the size is derived from the last snapshot.", Value: settings.Bytes(&c.SnapshotBytes)},
		{Name: "trailing-logs", Category: "Testing", Usage: "keep at most `N` log entries after a snapshot", Value: settings.Int(&c.TrailingLogs)},
		{Name: "session-timeout", Category: "Testing", Usage: "expire unused sessions after `DURATION`", Value: settings.Duration(&c.SessionTimeout)},
	}
}
