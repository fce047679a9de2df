//go:build faults

package command

import (
	"github.com/dengine/dengine/internal/program/settings"
	"github.com/dengine/dengine/node/internal/engine"
)

// testSettings returns the settings that are only meant for tests and benchmarks.
func testSettings(c *engine.Config) []settings.Setting {
	return []settings.Setting{
		{
			Name:     "commit-timeout",
			Category: "Testing",
			Value:    settings.Duration(&c.CommitTimeout),
			Usage:    "ask the leader for new commits every `DURATION`",
		},
		{
			Name:     "snapshot-threshold",
			Category: "Testing",
			Value:    settings.Int(&c.SnapshotThreshold),
			Usage: "take a snapshot after `N` log entries\n" +
				"If 0, the number is derived from the size of the state.",
		},
		{
			Name:     "snapshot-interval",
			Category: "Testing",
			Value:    settings.Duration(&c.SnapshotInterval),
			Usage: "check if a snapshot is due every `DURATION`\n" +
				"The interval is randomised, up to twice this value.",
		},
		{
			Name:     "snapshot-bytes",
			Category: "Testing",
			Value:    settings.Bytes(&c.SnapshotBytes),
			Usage: "take a snapshot when the log reaches `SIZE`\n" +
				"If 0, the size is derived from the last snapshot.",
		},
		{
			Name:     "trailing-logs",
			Category: "Testing",
			Value:    settings.Int(&c.TrailingLogs),
			Usage:    "keep at most `N` log entries after a snapshot",
		},
		{
			Name:     "session-timeout",
			Category: "Testing",
			Value:    settings.Duration(&c.SessionTimeout),
			Usage:    "expire unused sessions after `DURATION`",
		},
	}
}
