package membership

import (
	"errors"
	"fmt"
)

// Reasons why a node refuses a connection of another node.
var (
	ErrOtherCluster = errors.New("another cluster")
	ErrOtherMember  = errors.New("another member")
)

// Self identifies a data directory. Cluster is empty while the log is empty, because such a
// directory has acknowledged nothing and may join any cluster.
type Self struct {
	Cluster string
	ID      string
	Name    string
}

// Hello is what the calling member states at the start of a connection for Raft, elections or
// reads. It names the member that the caller wants to reach: Raft dials an address, and counts the
// response for the member that its configuration has there, so no other member may answer.
type Hello struct {
	From Self
	To   string // member id
}

// Receive returns an error unless the directory self may take part in the connection.
//
// If self belongs to no cluster, adopt is the caller's cluster, to which the directory belongs from
// now on. The node must store adopt before it answers. This is safe, because only a cluster that
// has the directory as a member knows its id.
func Receive(self Self, h Hello) (adopt string, err error) {
	switch {
	case h.From.Cluster != self.Cluster && h.From.Cluster != "" && self.Cluster != "":
		return "", fmt.Errorf("%w: %s belongs to cluster %s but %s belongs to cluster %s",
			ErrOtherCluster, self.Name, self.Cluster, h.From.Name, h.From.Cluster)
	case h.To != self.ID:
		return "", fmt.Errorf("%w: this node is %s (member %s), not member %s",
			ErrOtherMember, self.Name, self.ID, h.To)
	case h.From.Cluster == "":
		return "", fmt.Errorf("%w: %s has not joined a cluster yet", ErrOtherCluster, h.From.Name)
	case self.Cluster == "":
		return h.From.Cluster, nil
	}
	return "", nil
}
