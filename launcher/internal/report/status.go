package report

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/launcher/internal/process"
)

// Quorum describes whether the cluster has a majority. A voter counts as running if its process is
// alive, neither paused nor partitioned, and participating in elections. This excludes a node that
// has lost its data directory.
type Quorum struct {
	Nodes   int  `json:"nodes"`   // nodes managed by dengine-up
	Voters  int  `json:"voters"`  // voters reported by the most recent leader, including unmanaged ones
	Running int  `json:"running"` // voters that are running
	Needed  int  `json:"needed"`  // voters required for a majority
	OK      bool `json:"ok"`      // true if there is a majority, or if no voters are known (as with third-party services)
}

// NodeStatus describes one node. Role and the other self-reported fields are empty while the node
// is not responding to health checks.
type NodeStatus struct {
	process.Status
	HTTP   string `json:"http"` // host:port
	Health string `json:"health"`
	Raft   string `json:"raft"`

	Role    string `json:"role,omitempty"`
	Term    uint64 `json:"term,omitempty"`
	Primary bool   `json:"primary"` // accepts writes
	Ready   bool   `json:"ready"`   // can serve clients
	Applied uint64 `json:"applied"` // index of the last applied log entry
	Lag     uint64 `json:"lag"`     // number of log entries not yet applied

	// CatchUpPercent is the node's progress while it is copying the cluster's data into an empty or
	// outdated directory.
	CatchUpPercent *int   `json:"catch_up_percent,omitempty"`
	Reason         string `json:"reason,omitempty"` // why the node is not ready
	Notice         string `json:"notice,omitempty"` // a problem that needs attention even though the node is ready

	CutOff       bool    `json:"cut_off,omitempty"`   // partitioned from the clients and the nodes they can reach
	DirectAddr   string  `json:"own,omitempty"`       // host:port that bypasses the partition; set only with CutOff
	ExtraDelayMS float64 `json:"slower_ms,omitempty"` // latency added to each round trip
}

// BalancerStatus describes the balancer.
type BalancerStatus struct {
	process.Status
	Kind   string `json:"kind"`
	HTTP   string `json:"http"`
	Admin  string `json:"admin"`
	Page   string `json:"page,omitempty"`   // URL of the live page, including the token that enables its buttons
	Ready  bool   `json:"ready"`            // running and reporting that it can serve reads and writes
	Reason string `json:"reason,omitempty"` // why the balancer is not ready
}

// Status describes the cluster in the --json output. Future versions may add fields but will not
// change or remove existing ones.
type Status struct {
	PID       int       `json:"pid"` // dengine-up's own PID
	Started   time.Time `json:"started"`
	At        time.Time `json:"at"`    // when the status was collected
	Ready     bool      `json:"ready"` // startup has completed
	Dir       string    `json:"dir"`
	Temporary bool      `json:"temporary"`         // Dir will be deleted on exit
	Resumed   bool      `json:"resumed,omitempty"` // the cluster existed before this run

	// Certs is the directory containing the ca.crt that clients should trust. It is empty if TLS is
	// disabled.
	Certs   string `json:"certs,omitempty"`
	Tokens  bool   `json:"tokens,omitempty"`  // the nodes have a tokens file
	Command string `json:"command,omitempty"` // value of --node-cmd, if any
	Socket  string `json:"socket,omitempty"`  // absolute path of the symlink created by --socket, if any
	Faults  bool   `json:"faults,omitempty"`  // the cluster was started with --faults

	Leader string `json:"leader"` // the node that is accepting writes, if any
	Term   uint64 `json:"term"`   // the leader's term or, if there is no leader, the highest term of any node
	Quorum Quorum `json:"quorum"`

	Nodes    []NodeStatus    `json:"nodes"`
	Balancer *BalancerStatus `json:"balancer,omitempty"`
}

// ClientAddr returns the address that clients should connect to. It prefers the balancer, falls
// back to the leader, and returns "" if there is neither.
func (s Status) ClientAddr() string {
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

// Processes returns the status of every node, followed by the balancer's.
func (s Status) Processes() []NodeStatus {
	if s.Balancer == nil {
		return s.Nodes
	}
	return append(slices.Clip(s.Nodes), NodeStatus{Status: s.Balancer.Status, HTTP: s.Balancer.HTTP})
}

// AcceptsWrites reports whether the cluster has a majority and a leader, and its balancer (if any)
// is ready.
func (s Status) AcceptsWrites() bool {
	return s.Quorum.OK && s.Leader != "" && s.BalancerProblem() == ""
}

// BalancerProblem explains why the balancer cannot serve clients. It returns "" if the balancer is
// ready or there is none.
func (s Status) BalancerProblem() string {
	if s.Balancer == nil || s.Balancer.Ready {
		return ""
	}
	return "the balancer is not ready: " + s.Balancer.Reason
}

// InTerm returns a suffix such as " in term 7". It returns "" for term 0, which is reported by
// services that do not have terms.
func InTerm(term uint64) string {
	if term == 0 {
		return ""
	}
	return fmt.Sprintf(" in term %d", term)
}
