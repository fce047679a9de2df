//go:build faults

package command

import (
	"github.com/dengine/dengine/internal/program/settings"
	"github.com/dengine/dengine/node/internal/engine"
)

// testSettings returns the settings that only tests and measuring tools change.
func testSettings(c *engine.Config) []settings.Setting {
	return []settings.Setting{
		{Name: "commit-timeout", Usage: "how often a follower asks the leader whether new entries are committed", Value: settings.Duration(&c.CommitTimeout)},
		{Name: "snapshot-threshold", Usage: "number of log entries after which a snapshot is due; 0: derived from the size of the state", Value: settings.Int(&c.SnapshotThreshold)},
		{Name: "snapshot-interval", Usage: "how often to check whether a snapshot is due; randomised up to twice this", Value: settings.Duration(&c.SnapshotInterval)},
		{Name: "snapshot-bytes", Usage: "size of the log after which a snapshot is due; 0: derived from the size of the last snapshot", Value: settings.Bytes(&c.SnapshotBytes)},
		{Name: "trailing-logs", Usage: "maximum number of log entries to keep after a snapshot", Value: settings.Int(&c.TrailingLogs)},
		{Name: "session-timeout", Usage: "how long the cluster keeps a session that is not used", Value: settings.Duration(&c.SessionTimeout)},
	}
}
