package membership

import (
	"cmp"
	"fmt"
	"strings"
)

// Attributes are what operators, settings and balancers know about a member. Addresses are
// host:port, as other hosts reach them; HTTP and Health may be empty.
type Attributes struct {
	Name   string
	Raft   string
	HTTP   string
	Health string
}

// Server is a member as it is in the replicated configuration.
type Server struct {
	ID string // the member id: 32 hexadecimal digits
	Attributes
	Voter bool
}

// Address returns the string that Raft's configuration has as the server's address. Raft never
// parses this string, so it holds all attributes: addresses change together with the configuration,
// and are known before any state is applied.
//
// The string includes the id, because Raft requires unique addresses and a replacement has the
// addresses of its predecessor.
func (s Server) Address() string {
	fields := []string{s.ID, s.Name, s.Raft, s.HTTP, s.Health}
	for i, f := range fields {
		fields[i] = cmp.Or(f, "-")
	}
	return strings.Join(fields, " ")
}

// ParseAddress parses a string that Address returned.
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

// MaxMembers is the maximum number of members with which a cluster can be bootstrapped. Raft gains
// nothing from more voters.
const MaxMembers = 9

// Configuration has the members of a cluster at one log index.
type Configuration []Server

// Find returns the member with an id.
func (c Configuration) Find(id string) (Server, bool) {
	for _, s := range c {
		if s.ID == id {
			return s, true
		}
	}
	return Server{}, false
}

// Named returns the members with a name: one, or two during a replacement.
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

// Majority returns how many of n voters are a majority.
func Majority(n int) int { return n/2 + 1 }

// ParseServer parses the address of an applicant, and takes its id from there.
func ParseServer(address string) (Server, error) {
	id, _, _ := strings.Cut(address, " ")
	attrs, err := ParseAddress(id, address)
	if err == nil && (attrs.Name == "" || attrs.Raft == "") {
		err = fmt.Errorf("%q is missing a name or a Raft address", address)
	}
	return Server{ID: id, Attributes: attrs}, err
}
