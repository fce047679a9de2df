// Package report formats a cluster's events, status and load statistics as text or JSON.
package report

import (
	"fmt"
	"time"

	"github.com/dengine/dengine/launcher/internal/process"
)

// EventKind identifies the type of an Event.
type EventKind string

const (
	EventReady            EventKind = "ready"     // the cluster can serve clients; see Event.Status for its addresses
	EventLeader           EventKind = "leader"    // a leader was elected or re-elected
	EventNoLeader         EventKind = "no_leader" // a failover is taking longer than expected
	EventExit             EventKind = "exit"      // a process exited
	EventStart            EventKind = "start"     // a process was restarted or added
	EventPause            EventKind = "pause"
	EventResume           EventKind = "resume"
	EventPartition        EventKind = "partition"     // a node was cut off
	EventSlow             EventKind = "slow"          // latency was added to a node's network
	EventHeal             EventKind = "heal"          // a node was reconnected
	EventMajorityLost     EventKind = "majority_lost" // too few voters are running to commit writes
	EventMajorityRestored EventKind = "majority_back"
	EventMembers          EventKind = "members" // progress of an add, remove or replace command
	EventStopping         EventKind = "stopping"
	EventWaiting          EventKind = "waiting" // some processes are slow to exit
	EventStopped          EventKind = "stopped" // every process has exited
)

// An Event is a change in the cluster that is reported to the user. With --json, events are printed
// one per line. Future versions may add fields but will not change or remove existing ones.
type Event struct {
	Time           time.Time     `json:"time"`
	Kind           EventKind     `json:"event"`
	Message        string        `json:"message"` // human-readable, one-line summary
	Node           string        `json:"node,omitempty"`
	PreviousLeader string        `json:"from,omitempty"`
	Leader         string        `json:"leader,omitempty"`       // the new leader
	Term           uint64        `json:"term,omitempty"`         // the new leader's term
	NoLeaderMS     float64       `json:"no_leader_ms,omitempty"` // how long writes were unavailable
	Exit           *process.Exit `json:"exit,omitempty"`
	Log            []string      `json:"log,omitempty"`    // last lines of output after an unexpected exit
	Start          string        `json:"start,omitempty"`  // process to suggest restarting with "dengine-up start"
	Status         *Status       `json:"status,omitempty"` // set only for EventReady
}

// FormatDuration returns a human-readable duration such as "0.4 ms", "38 ms" or "2.3 s".
func FormatDuration(d time.Duration) string {
	switch {
	case d < 10*time.Millisecond:
		return fmt.Sprintf("%.1f ms", float64(d)/float64(time.Millisecond))
	case d < time.Second:
		return fmt.Sprintf("%d ms", d.Round(time.Millisecond).Milliseconds())
	case d < time.Minute:
		return fmt.Sprintf("%.1f s", d.Seconds())
	}
	return d.Round(time.Second).String()
}
