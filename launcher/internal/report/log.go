package report

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"
)

// FormatLogLine converts a JSON log line from a node or the balancer to readable text. It returns
// any other line unchanged.
func FormatLogLine(line string) string {
	var entry struct {
		Time    time.Time `json:"ts"`
		Level   string    `json:"level"`
		Message string    `json:"msg"`
	}
	if err := json.Unmarshal([]byte(line), &entry); err != nil || entry.Time.IsZero() {
		return line
	}
	var fields map[string]json.RawMessage
	if err := json.Unmarshal([]byte(line), &fields); err != nil {
		return line
	}

	text := fmt.Sprintf("%s %-5s %s", entry.Time.Format(clockFormat+".000"), entry.Level, entry.Message)
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		if !slices.Contains([]string{"ts", "level", "msg", "logger"}, key) {
			text += fmt.Sprintf("  %s=%s", key, fields[key])
		}
	}
	return text
}
