package protocol

import "time"

// EventStreamType is the media type of server-sent events. A list request that accepts it is a watch; see
// "Watching a prefix" in docs/reference/api.md.
//
// So that a balancer can resume a watch without parsing it, each event starts with EventID and a position,
// its lines end in LF alone, and its only empty line is its last.
const EventStreamType = "text/event-stream"

// EventID starts the first line of each event in a watch.
const EventID = "id: "

// A heartbeat has HeartbeatName after its position, and its last line starts with HeartbeatData and a number.
const (
	HeartbeatName = "\nevent: heartbeat\n"
	HeartbeatData = `data: {"confirmed_ms":`
)

// WatchPause returns how long n watches of a busy prefix should pause between rounds. They would otherwise take
// the CPU from the writes, only to send more and smaller events.
func WatchPause(n int64) time.Duration {
	return min(time.Duration(n)*200*time.Microsecond, 25*time.Millisecond)
}

// HeaderLastEventID carries the position from which a watch resumes.
const HeaderLastEventID = "Last-Event-ID"

// HeaderElapsed carries the number of milliseconds since a balancer received the request for a watch, which
// the node adds to the times in its heartbeats. HeaderWaited won't do, because it can overstate the time. The
// name lacks HeaderPrefix, so that nodes without watches ignore it.
const HeaderElapsed = "X-Dengine-Elapsed"
