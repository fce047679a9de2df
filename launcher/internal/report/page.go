package report

import (
	"fmt"
	"time"

	"github.com/dengine/dengine/launcher/internal/process"
)

// PageStatus is what the balancer's live page cannot learn from health checks: what has been done
// to each node, and which commands to suggest.
type PageStatus struct {
	Command string               `json:"command"` // dengine-up invocation that selects this cluster
	Load    string               `json:"load"`    // command that starts a load
	Faults  map[string]NodeFault `json:"faults"`  // by node name; healthy nodes are omitted

	Stopped []string `json:"stopped"` // nodes that were told to stop, including any that are still shutting down
}

// A NodeFault describes a node that is not running normally.
type NodeFault struct {
	Kind   string   `json:"kind"`   // down, paused, cut_off or slow; the first that applies
	Detail string   `json:"detail"` // for example, "killed (SIGKILL)"
	Undo   []string `json:"undo"`   // actions that bring the node back, in order

	Since time.Time `json:"since,omitzero"` // when the node was paused or cut off
}

// ForPage returns the live page's view of s. command is the dengine-up invocation.
func (s Status) ForPage(command string) PageStatus {
	page := PageStatus{Command: command, Load: s.loadCommand(command), Faults: make(map[string]NodeFault)}
	for _, n := range s.Nodes {
		if f := n.fault(); f.Kind != "" {
			page.Faults[n.Name] = f
		}
		if n.Stopped {
			page.Stopped = append(page.Stopped, n.Name)
		}
	}
	return page
}

func (n NodeStatus) fault() NodeFault {
	var f NodeFault
	switch {
	case n.CutOff:
		f = NodeFault{Kind: "cut_off", Detail: "running, but unreachable", Undo: []string{"heal"}}
	case n.ExtraDelayMS > 0:
		f = NodeFault{Kind: "slow", Detail: fmt.Sprintf("each round trip takes %v ms longer", n.ExtraDelayMS), Undo: []string{"heal"}}
	}

	// The network is healed first, so that start can wait for the node to catch up.
	switch n.State {
	case process.StatePaused:
		return NodeFault{Kind: "paused", Detail: "its process is suspended", Undo: append(f.Undo, "resume")}
	case process.StateExited, process.StateKilled:
		return NodeFault{Kind: "down", Detail: n.Describe(), Undo: append(f.Undo, "start")}
	}
	return f
}
