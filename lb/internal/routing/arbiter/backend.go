package arbiter

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// MaxBackends is the maximum number of backends in a View. Discovery ignores any further members.
const MaxBackends = 200

// Address specifies where a backend receives requests and health checks.
type Address struct {
	ConfiguredName string // optional; see Backend.Name
	HTTP           string // host:port for requests, or https://host:port
	Health         string // address for health checks, in the same format

	// The registry sets these fields for backends that are configured by host name.
	IP         netip.Addr // address to dial; if zero, the dialer resolves the name
	Shared     bool       // the name resolves to several backends, each identified by its IP
	Unresolved bool       // the name has not resolved yet, so the backend is not checked
}

// SameAs reports whether a and other have an address in common, ignoring the scheme. Addresses with
// a shared name must be identical. If a backend has only one address, it is compared as an HTTP
// address, so a health port that is configured as a backend is never mistaken for the node.
func (a Address) SameAs(other Address) bool {
	if a.Shared || other.Shared {
		return a == other
	}
	haveHealthPorts := a.Health != a.HTTP && other.Health != other.HTTP
	return HostPort(a.HTTP) == HostPort(other.HTTP) || (haveHealthPorts && HostPort(a.Health) == HostPort(other.Health))
}

// SharesHealthPort reports whether checks go to the port that serves clients.
func (a Address) SharesHealthPort() bool { return HostPort(a.Health) == HostPort(a.HTTP) }

// HostPort strips the scheme from addr.
func HostPort(addr string) string { return strings.TrimPrefix(addr, healthcheck.HTTPS) }

// A Backend is what an arbiter may know about a server. Backends are comparable, so they can be map keys.
type Backend interface {
	Name() string       // for messages
	ReportedID() string // the name that its node last reported, if any
	Address() Address
	DialAddr() string // the host:port that clients are forwarded to

	Observation() healthcheck.Observation // the result of its last check
	AnsweredAt() time.Time                // when a check last succeeded, or the zero time if none has
	IsSuspect() bool                      // see Node.Suspect
	IsPortDown() bool                     // its client port is not responding

	// Node returns its current state. report is its last one, as far as the arbiter accepts it.
	Node(report healthcheck.Report) Node
}

// A Node is a snapshot of one backend's state.
type Node struct {
	// Report is the backend's latest health report, as adjusted by the balancer. Reason explains
	// why the backend is down, unready or suspect. Primary is also set for a leader that is known
	// only from its followers' reports.
	healthcheck.Report

	HTTP   string
	Health string
	Up     bool // passing its health checks

	// Suspect is set when a request contradicts the last report, because the backend either refused
	// the connection or rejected a write as a non-leader. A suspect backend is out of rotation
	// until its next report.
	Suspect bool

	// Unreachable is set when the backend passes its checks but its client port is not responding.
	// HTTP requests may still try it, since existing connections might work.
	Unreachable bool

	// Drained is set when an operator has taken the backend out of service.
	Drained bool

	Status        healthcheck.Status // of its last check
	PortUnchecked bool               // the client port has not been checked since the backend came up
	KindMismatch  error              // set if the backend is not the kind of service that the settings specify

	Backend Backend

	// The arbiter sets the remaining fields.
	Claim      uint64    // higher for more recent claims to be the primary; zero if it has none; see Order
	PromotedAt time.Time // when it went straight from another role to primary, which can be long before it gets a Claim
	Deposed    string    // why its claim to be the leader doesn't count, if it doesn't

	// Unprotected is set if the node is out of rotation because it does not check tokens, and
	// UnprotectedLeader if it would otherwise be the primary.
	Unprotected, UnprotectedLeader bool
	MayBeUnprotected               bool // like Unprotected, but also set until the node has been asked
}

// Name returns the node's configured or reported ID, falling back to its HTTP address.
func (n Node) Name() string { return cmp.Or(n.ID, n.HTTP) }

// IsHealthy reports whether the backend is passing its checks and is neither suspect nor
// unreachable.
func (n Node) IsHealthy() bool { return n.Up && !n.Suspect && !n.Unreachable }

// TimedOut reports whether the backend is down because its checks time out.
func (n Node) TimedOut() bool { return n.Status == healthcheck.TimedOut }

// IsUnchecked reports whether the backend's first check has yet to complete.
func (n Node) IsUnchecked() bool { return !n.Up && n.Reason == "" }

// MayServeStaleReads reports whether n is responsive and has state to serve. A node that is fenced or belongs
// to another cluster counts as stopped.
func (n Node) MayServeStaleReads() bool {
	running := n.Role != healthcheck.RoleStarting && n.Role != healthcheck.RoleStopped
	return n.IsHealthy() && running && !n.NeverCaughtUp && !n.MayBeUnprotected
}

// canServeReads reports whether n is able to serve reads, regardless of whether it is drained.
func (n Node) canServeReads() bool { return n.Up && n.Ready && !n.Suspect && n.Deposed == "" }

// PerBackend holds an arbiter's state for each backend.
type PerBackend[T any] map[Backend]*T

// Of returns be's state, which starts out as the zero value.
func (m PerBackend[T]) Of(be Backend) *T {
	if m[be] == nil {
		m[be] = new(T)
	}
	return m[be]
}

// Keep discards the state of all other backends.
func (m PerBackend[T]) Keep(backends []Backend) {
	maps.DeleteFunc(m, func(be Backend, _ *T) bool { return !slices.Contains(backends, be) })
}
