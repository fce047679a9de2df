package peer

import (
	"errors"
	"fmt"
	"net"
)

// Sender classifies a message's sender by what it has proven. Values can be combined as a bit mask.
// See docs/internals/consensus.md for the required proofs.
type Sender uint8

// Sender classes.
const (
	// Stranger is a sender that has not proven any relationship to this cluster. This includes
	// nodes from other clusters, even if their certificates come from the same CA.
	Stranger Sender = 1 << iota
	// Applicant is a node that is allowed to join and is reachable at the address it gave.
	Applicant
	// Removed is a sender that knows the cluster key but, as far as we can tell, is not a member.
	Removed
	// Member is a sender that knows the cluster key and has been verified as the member it claims
	// to be, by both name and process.
	Member
)

// Message names for a DiscoveryRequest with Join set.
const (
	Join = "join"
	Grow = "grow" // joining under a name that extends the leader's cluster pattern, which also determines the address
)

// permissions maps each message on the Raft port to the senders that are allowed to send it.
// Unlisted messages are rejected. Streams are keyed by their kind and RPCs by RPC.Name.
var permissions = map[string]Sender{
	string(StreamDiscovery): Stranger | Applicant | Removed | Member,
	Join:                    Applicant | Member,
	Grow:                    Applicant | Member,
	string(streamRPC):       Removed | Member,
	"progress":              Removed | Member, // lets a node find out that it has been removed
	"change":                Member,
	"election":              Member,
	"stops":                 Member,
	"connected":             Member,
	string(StreamRaft):      Member,
	string(StreamLiveness):  Member,
	string(StreamTerm):      Member,
	string(StreamIndex):     Member,
	string(StreamForward):   Member,
}

// errNotPermitted is returned when a sender is not allowed to send a message.
var errNotPermitted = errors.New("the sender is not a member of the cluster")

// Check returns an error if s is not allowed to send message.
func (s Sender) Check(message string) error {
	allowed, ok := permissions[message]
	switch {
	case !ok:
		return errUnknownMessage
	case allowed&s == 0:
		return fmt.Errorf("message %q rejected: %w", message, errNotPermitted)
	}
	return nil
}

// Read implements net.Conn. It discards data from a removed member even if Recheck has not run yet.
func (c *inbound) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.port.received(Process{c.member, c.incarnation})
	}
	if c.member != "" && c.port.Node.Excludes(c.member) {
		return 0, net.ErrClosed
	}
	return n, err
}

// Disconnect closes all inbound connections, so that members learn about the cluster's successor
// when they reconnect.
func (p *Port) Disconnect() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.inbound {
		c.raw.Close()
	}
}

// Recheck closes the connections from and to nodes that are no longer members. An inbound RPC in
// progress is allowed to finish first, because it may be the request that removed its sender.
func (p *Port) Recheck() {
	p.mu.Lock()
	defer p.mu.Unlock()

	for c, group := range p.inbound {
		if c.responding.Load() {
			continue // serveRPCs checks the sender after responding
		}
		if group.process.ID != "" && p.Node.Excludes(group.process.ID) {
			c.raw.Close()
		}
	}

	for c := range p.outbound {
		if p.Node.Excludes(c.member) {
			c.raw.Close()
		}
	}
}
