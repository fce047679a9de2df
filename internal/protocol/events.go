package protocol

// EventStreamType is the media type of server-sent events. A list request that accepts it is a watch; see
// "Watching a prefix" in docs/reference/api.md.
//
// So that a balancer can resume a watch without parsing it, each event starts with EventID and a position,
// its lines end in LF alone, and its only empty line is its last.
const EventStreamType = "text/event-stream"

// EventID starts the first line of each event in a watch.
const EventID = "id: "

// HeaderLastEventID carries the position from which a watch resumes.
const HeaderLastEventID = "Last-Event-ID"

// HeaderElapsed carries the number of milliseconds since a balancer received the request for a watch, which
// the node adds to the times in its heartbeats. HeaderWaited won't do, because it can overstate the time. The
// name lacks HeaderPrefix, so that nodes without watches ignore it.
const HeaderElapsed = "X-Dengine-Elapsed"
