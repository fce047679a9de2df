package peer

import (
	"errors"
	"fmt"
	"net"
)

// Sender is what the sender of a message has proven, or a set of such senders. DESIGN.md lists the
// proofs.
type Sender uint8

// The kinds of senders.
const (
	// Stranger has proven nothing about this cluster. A node of another cluster is a stranger too,
	// even with a certificate of the same CA.
	Stranger Sender = 1 << iota
	// Applicant is a node that may join, and that responds at the address which it names.
	Applicant
	// Removed knows the cluster's key, but is not a member as far as this node can find out.
	Removed
	// Member knows the cluster's key, and is the process of a member, under that member's name.
	Member
)

// The messages of a DiscoveryRequest whose field Join is set.
const (
	Join = "join"
	Grow = "grow" // the name continues the pattern in the leader's settings, which also gives the address
)

// rights lists all messages at the Raft port, and the senders that may send each. The port refuses
// a message that is missing here. Streams are listed by their first byte, and RPCs by
// RPC.Name.
var rights = map[string]Sender{
	string(StreamDiscovery): Stranger | Applicant | Removed | Member,
	Join:                    Applicant | Member,
	Grow:                    Applicant | Member,
	string(streamRPC):       Removed | Member,
	"progress":              Removed | Member, // a removed node learns of its removal in this way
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

// errNoRight means that the sender of a message may not send it.
var errNoRight = errors.New("the sender is not a member of the cluster")

// Check returns an error unless the sender may send the message.
func (s Sender) Check(message string) error {
	allowed, isKnown := rights[message]
	switch {
	case !isKnown:
		return errUnknownMessage
	case allowed&s == 0:
		return fmt.Errorf("message %q rejected: %w", message, errNoRight)
	}
	return nil
}

// Read implements net.Conn. It drops what a member sends after its removal, even before Recheck runs.
func (c *inbound) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.member != "" && c.port.Node.Excludes(c.member) {
		return 0, net.ErrClosed
	}
	return n, err
}

// Disconnect closes the connections that members have opened. Their next handshakes tell them of this
// node's successor.
func (p *Port) Disconnect() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.open {
		c.raw.Close()
	}
}

// Recheck closes the connections from and to nodes that are no longer members. An inbound RPC in
// progress is allowed to finish first, because it may be the request that removed its sender.
func (p *Port) Recheck() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c, group := range p.open {
		if c.responding.Load() {
			continue // serveRPCs checks the sender after responding
		}
		if group.process.Member != "" && p.Node.Excludes(group.process.Member) {
			c.raw.Close()
		}
	}
	for c := range p.dialled {
		if p.Node.Excludes(c.member) {
			c.raw.Close()
		}
	}
}
