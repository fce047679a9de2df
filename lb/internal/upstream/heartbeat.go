package upstream

import (
	"bytes"
	"slices"
	"strconv"
	"time"

	"github.com/dengine/dengine/internal/protocol"
)

// A heartbeat is the event in which a node says how recent a watch's copy is.
type heartbeat struct {
	event      []byte // nil if there is none
	confirmed  time.Duration
	start, end int // of that number in event
}

// cutHeartbeat splits whole events around their first heartbeat.
func cutHeartbeat(events []byte) (before []byte, beat heartbeat, after []byte) {
	i := bytes.Index(events, []byte(protocol.HeartbeatName))
	if i < 0 {
		return events, heartbeat{}, nil
	}
	_, start := findEvents(events[:i], 0)
	end := i + bytes.Index(events[i:], []byte(eventEnd)) + len(eventEnd)
	beat.event = events[start:end]

	// Without a valid number, it confirms nothing.
	_, rest, _ := bytes.Cut(beat.event, []byte(protocol.HeartbeatData))
	digits := len(rest) - len(bytes.TrimLeft(rest, "0123456789"))
	if ms, err := strconv.ParseInt(string(rest[:digits]), 10, 44); err == nil {
		beat.confirmed = time.Duration(ms) * time.Millisecond
		beat.start = len(beat.event) - len(rest)
		beat.end = beat.start + digits
	}
	return events[:start], beat, events[end:]
}

// withTime returns the event with another time, which is rounded down, or nil if it has none.
func (h heartbeat) withTime(confirmed time.Duration) []byte {
	if h.end == 0 {
		return nil
	}
	return slices.Concat(h.event[:h.start], strconv.AppendInt(nil, confirmed.Milliseconds(), 10), h.event[h.end:])
}
