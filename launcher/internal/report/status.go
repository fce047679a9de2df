package report

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/launcher/internal/process"
)

// Quorum counts voters. A voter is running if its process runs and is not paused, it is not cut
// off, and it takes part in elections. A node that has lost its directory does not take part.
type Quorum struct {
	Nodes   int  `json:"nodes"`   // started by dengine-up
	Voters  int  `json:"voters"`  // as the last leader reported them; other programs may run some of them
	Running int  `json:"running"` // voters
	Needed  int  `json:"needed"`  // voters for a majority
	OK      bool `json:"ok"`      // there is a majority, or no voter is known, as for programs other than dengine-node
}

// NodeStatus is the status of a node. While its health port does not respond, Role is empty, and so
// are the fields that the node reports.
type NodeStatus struct {
	process.Status
	HTTP    string `json:"http"` // host:port
	Health  string `json:"health"`
	Raft    string `json:"raft"`
	Role    string `json:"role,omitempty"`
	Term    uint64 `json:"term,omitempty"`
	Primary bool   `json:"primary"` // accepts writes
	Ready   bool   `json:"ready"`   // can serve clients
	Applied uint64 `json:"applied"` // log index
	Lag     uint64 `json:"lag"`     // log entries that it has not applied yet
	// CatchUpPercent is the percentage of the data, while it copies them into an empty or old
	// directory.
	CatchUpPercent *int    `json:"catch_up_percent,omitempty"`
	Reason         string  `json:"reason,omitempty"`    // why it is not ready
	Notice         string  `json:"notice,omitempty"`    // a problem that needs attention although the node is ready
	CutOff         bool    `json:"cut_off,omitempty"`   // clients and the nodes on their side cannot reach it
	DirectAddr     string  `json:"own,omitempty"`       // host:port for clients on its side, if it is cut off
	ExtraDelayMS   float64 `json:"slower_ms,omitempty"` // added to each round trip
}

// BalancerStatus is the status of the balancer.
type BalancerStatus struct {
	process.Status
	Kind   string `json:"kind"`
	HTTP   string `json:"http"`
	Admin  string `json:"admin"`
	Page   string `json:"page,omitempty"`   // URL of the live page, with the token for its buttons
	Ready  bool   `json:"ready"`            // it runs, and reports that it can serve reads and writes
	Reason string `json:"reason,omitempty"` // why it is not ready
}

// Status is the status of the cluster, as --json prints it. Later versions may add fields, but
// change or remove none.
type Status struct {
	PID       int       `json:"pid"` // of dengine-up
	Started   time.Time `json:"started"`
	At        time.Time `json:"at"`    // time of this status
	Ready     bool      `json:"ready"` // the start is complete
	Dir       string    `json:"dir"`
	Temporary bool      `json:"temporary"` // Dir is removed at the end
	// Certs is the directory with ca.crt, by which clients verify the certificates; empty without
	// TLS.
	Certs   string `json:"certs,omitempty"`
	Command string `json:"command,omitempty"` // runs instead of dengine-node (--node-cmd)
	Faults  bool   `json:"faults,omitempty"`  // the cluster was started with --faults
	Leader  string `json:"leader"`            // the node that accepts writes; empty: none
	Term    uint64 `json:"term"`              // of the leader; without one, the highest term of a node
	Quorum  Quorum `json:"quorum"`

	Nodes    []NodeStatus    `json:"nodes"`
	Balancer *BalancerStatus `json:"balancer,omitempty"`
}

// API returns the address for clients: that of the balancer, or without a balancer that of the
// leader. It is empty if there is neither.
func (s Status) API() string {
	if s.Balancer != nil {
		return s.Balancer.HTTP
	}
	for _, n := range s.Nodes {
		if n.Name == s.Leader {
			return n.HTTP
		}
	}
	return ""
}

// Ports returns the HTTP ports of the balancer and the nodes.
func (s Status) Ports() (ports []string) {
	for _, p := range s.Processes() {
		ports = append(ports, port(p.HTTP))
	}
	slices.Sort(ports)
	return ports
}

func port(addr string) string { return addr[strings.LastIndexByte(addr, ':')+1:] }

// Processes returns the nodes, and the balancer as one more.
func (s Status) Processes() []NodeStatus {
	if s.Balancer == nil {
		return s.Nodes
	}
	return append(slices.Clip(s.Nodes), NodeStatus{Status: s.Balancer.Status, HTTP: s.Balancer.HTTP})
}

// AcceptsWrites reports whether there is a majority with a leader, and the balancer, if any, is ready.
func (s Status) AcceptsWrites() bool {
	return s.Quorum.OK && s.Leader != "" && s.BalancerProblem() == ""
}

// BalancerProblem says why the balancer cannot serve clients. It returns "" if the balancer is
// ready, or if there is none.
func (s Status) BalancerProblem() string {
	if s.Balancer == nil || s.Balancer.Ready {
		return ""
	}
	return "the balancer is not ready: " + s.Balancer.Reason
}

// InTerm returns " in term 7". Services without terms report 0, for which it returns "".
func InTerm(term uint64) string {
	if term == 0 {
		return ""
	}
	return fmt.Sprintf(" in term %d", term)
}
