package membership

import (
	"cmp"
	"fmt"
	"strings"
)

// Attributes holds the name and addresses by which operators, settings and balancers refer to a
// member. Addresses are in host:port form, as seen from other hosts. HTTP and Health are optional.
type Attributes struct {
	Name   string
	Raft   string
	HTTP   string
	Health string
}

// A Server is a member's entry in the replicated configuration.
type Server struct {
	ID string // member id (32 hex digits)
	Attributes
	Voter bool
}

// Address encodes the server for the address field of Raft's configuration. Raft treats that field
// as opaque, so we pack all the attributes into it. That way they change atomically with the
// configuration, and are available before any entries have been applied.
//
// The id is included because Raft requires addresses to be unique, and a replacement has the same
// addresses as the member it replaces.
func (s Server) Address() string {
	fields := []string{s.ID, s.Name, s.Raft, s.HTTP, s.Health}
	for i, f := range fields {
		fields[i] = cmp.Or(f, "-")
	}
	return strings.Join(fields, " ")
}

// ParseAddress parses a string produced by Server.Address.
func ParseAddress(id, address string) (Attributes, error) {
	fields := strings.Fields(address)
	if len(fields) != 5 || fields[0] != id {
		return Attributes{}, fmt.Errorf("server %s has invalid address %q: expected an id, a name and three addresses", id, address)
	}
	for i, f := range fields {
		if f == "-" {
			fields[i] = ""
		}
	}
	return Attributes{Name: fields[1], Raft: fields[2], HTTP: fields[3], Health: fields[4]}, nil
}

// MaxMembers is the maximum number of initial members in a cluster. Raft gains nothing from having
// more voters.
const MaxMembers = 9

// A Configuration lists the members of a cluster as of some log index.
type Configuration []Server

// Find returns the member with the given id.
func (c Configuration) Find(id string) (Server, bool) {
	for _, s := range c {
		if s.ID == id {
			return s, true
		}
	}
	return Server{}, false
}

// Named returns the members with the given name. There can be two while a member is being replaced.
func (c Configuration) Named(name string) (named []Server) {
	for _, s := range c {
		if s.Name == name {
			named = append(named, s)
		}
	}
	return named
}

// Voters returns the number of voters.
func (c Configuration) Voters() (n int) {
	for _, s := range c {
		if s.Voter {
			n++
		}
	}
	return n
}

// Majority returns the quorum size for n voters.
func Majority(n int) int { return n/2 + 1 }

// ParseServer is like ParseAddress but takes the id from the address itself. It is used for join
// requests.
func ParseServer(address string) (Server, error) {
	id, _, _ := strings.Cut(address, " ")
	attrs, err := ParseAddress(id, address)
	if err != nil {
		return Server{}, err
	}
	if attrs.Name == "" || attrs.Raft == "" {
		return Server{}, fmt.Errorf("%q is missing a name or a Raft address", address)
	}
	return Server{ID: id, Attributes: attrs}, nil
}
