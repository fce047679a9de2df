// Package report formats a cluster's events, status and load statistics as text or JSON.
package report

import (
	"fmt"
	"time"

	"github.com/dengine/dengine/launcher/internal/process"
)

// EventKind says what an Event is about.
type EventKind string

const (
	EventReady        EventKind = "ready"     // clients can use the cluster; Status has the addresses
	EventLeader       EventKind = "leader"    // there is a new leader, or the same one in a later term
	EventNoLeader     EventKind = "no_leader" // there is no leader for longer than a failover should take
	EventExit         EventKind = "exit"      // a process has exited
	EventStart        EventKind = "start"     // a process was started again
	EventPause        EventKind = "pause"
	EventResume       EventKind = "resume"
	EventPartition    EventKind = "partition"     // a node was cut off
	EventSlow         EventKind = "slow"          // the network of a node became slow
	EventHeal         EventKind = "heal"          // a node was reconnected
	EventMajorityLost EventKind = "majority_lost" // too few voters are running for writes
	EventMajorityBack EventKind = "majority_back"
	EventMembers      EventKind = "members" // a step of the add, remove or replace command
	EventStopping     EventKind = "stopping"
	EventStopped      EventKind = "stopped" // every process has exited
)

// Event is something that a user should know. With --json, each event is a line. Later versions may
// add fields, but change or remove none.
type Event struct {
	Time           time.Time     `json:"time"`
	Kind           EventKind     `json:"event"`
	Message        string        `json:"message"` // one line for people
	Node           string        `json:"node,omitempty"`
	PreviousLeader string        `json:"from,omitempty"`         // the previous leader
	Leader         string        `json:"leader,omitempty"`       // the new leader
	Term           uint64        `json:"term,omitempty"`         // of the new leader
	NoLeaderMS     float64       `json:"no_leader_ms,omitempty"` // how long no node accepted writes
	Exit           *process.Exit `json:"exit,omitempty"`
	Log            []string      `json:"log,omitempty"`    // last lines of a process that exited on its own
	Start          string        `json:"start,omitempty"`  // the process to start again with "dengine-up start"
	Status         *Status       `json:"status,omitempty"` // of EventReady
}

// FormatDuration formats a duration for people: "0.4 ms", "38 ms", "2.3 s".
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
