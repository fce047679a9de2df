package standing

import (
	"errors"
	"fmt"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
)

// A Cause is a fact that can keep a node from performing a Duty. Several can apply at once.
type Cause uint8

// The causes. Those of a shutdown are set in the order given, and never cleared.
const (
	Removed        Cause = iota // the node is no longer a member of its cluster
	Superseded                  // it is Fenced, and has loaded its log and so knows what to advise
	Rival                       // another cluster is running on the listed nodes
	Fenced                      // its cluster has a successor
	CheckingFence               // it is verifying a report of a successor
	CheckingRivals              // it may have a rival, and its first check has not ended
	Starting                    // Raft is not running yet
	LacksTokens                 // its cluster requires tokens, but it has no tokens file

	Draining  // a graceful shutdown has begun
	Withdrawn // it has given up leadership, and balancers should stop sending requests
	ReadOnly  // it is waiting for its last writes
	Stopped   // it has been drained, or has had a fatal error

	DiskFailed    // a write to the log has failed
	DiskStalled   // a write to the log is over its time limit
	SteppingAside // it led, but a majority can make better progress without it
)

// LacksTokensReason explains the cause LacksTokens to operators and clients.
const LacksTokensReason = healthcheck.ReasonLacksTokens + "; set tokens, or set no-tokens to let anyone read and change the data"

// ErrFenced is the error for the cause Fenced.
var ErrFenced = errors.New("this node's cluster has been superseded by another")

// causes gives each Cause its name and its error. One without an error must be supplied with Bind.
var causes = [...]struct {
	name string
	err  error
}{
	Removed:        {"Removed", fmt.Errorf("%w: it was removed from the cluster", outcome.ErrOutOfService)},
	Superseded:     {"Superseded", fmt.Errorf("%w: its cluster has been superseded", outcome.ErrOutOfService)},
	Rival:          {"Rival", fmt.Errorf("%w: another cluster is running on the nodes that it lists", outcome.ErrOutOfService)},
	Fenced:         {"Fenced", ErrFenced},
	CheckingFence:  {"CheckingFence", errors.New("this node is checking a report that its cluster has been superseded")},
	CheckingRivals: {"CheckingRivals", outcome.ErrStarting},
	Starting:       {"Starting", outcome.ErrStarting},
	LacksTokens:    {"LacksTokens", fmt.Errorf("%w: %s", outcome.ErrOutOfService, LacksTokensReason)},
	Draining:       {"Draining", outcome.ErrClosed},
	Withdrawn:      {"Withdrawn", outcome.ErrClosed},
	ReadOnly:       {"ReadOnly", outcome.ErrClosed},
	Stopped:        {"Stopped", outcome.ErrClosed},
	DiskFailed:     {name: "DiskFailed"},
	DiskStalled:    {name: "DiskStalled"},
	SteppingAside:  {name: "SteppingAside"},
}

func (c Cause) String() string { return causes[c].name }

// IsOutOfService reports whether c makes the node reject every request until an operator steps in.
func (c Cause) IsOutOfService() bool { return errors.Is(causes[c].err, outcome.ErrOutOfService) }

// A Duty is something that a node does for its cluster or its clients.
type Duty uint8

// The duties.
const (
	// Replicate is sending or acknowledging entries and heartbeats, and voting. raft sends
	// heartbeats without touching the disk, so a leader would otherwise stay in place although it
	// cannot commit.
	Replicate Duty = iota

	Receive       // pass a message to raft, where it may wait for the disk
	Campaign      // call an election
	TakeOver      // accept a leadership transfer
	BeListed      // report a role other than "stopped"
	BeReady       // report itself as ready
	Serve         // handle any request
	ServeClients  // let anyone but the data directory's owner read or write
	ServeStale    // serve a read without asking the leader
	Write         // accept a write
	Lead          // propose a write, provided that it may Write and is the leader
	RequestChange // accept an operator's change of the members or the leader
	ApplyChange   // carry out such a change as the leader
)

// duties lists the causes that block each Duty. The first that applies supplies the error.
var duties = [...]struct {
	name     string
	blockers []Cause
}{
	Replicate:     {"Replicate", []Cause{CheckingFence, Fenced, DiskFailed, DiskStalled, SteppingAside}},
	Receive:       {"Receive", []Cause{Fenced, DiskFailed}},
	Campaign:      {"Campaign", []Cause{Draining, CheckingFence, Fenced, DiskFailed, DiskStalled, SteppingAside}},
	TakeOver:      {"TakeOver", []Cause{Draining, LacksTokens}},
	BeListed:      {"BeListed", []Cause{Withdrawn, ReadOnly, Removed, Superseded, Rival, LacksTokens}},
	BeReady:       {"BeReady", []Cause{DiskFailed, DiskStalled, SteppingAside, CheckingRivals}},
	Serve:         {"Serve", []Cause{Removed, Superseded, Rival, Starting}},
	ServeClients:  {"ServeClients", []Cause{LacksTokens}},
	ServeStale:    {"ServeStale", []Cause{Removed, Superseded, Rival, Starting, CheckingRivals}},
	Write:         {"Write", []Cause{Removed, Superseded, Rival, ReadOnly, Stopped, Starting, CheckingRivals}},
	Lead:          {"Lead", []Cause{DiskFailed, DiskStalled, SteppingAside}},
	RequestChange: {"RequestChange", []Cause{Draining, Starting}},
	ApplyChange:   {"ApplyChange", []Cause{Removed, Superseded, Rival}},
}

func (d Duty) String() string { return duties[d].name }
