package membership

import (
	"errors"
	"fmt"
)

// Errors returned by CheckHello when it rejects a connection.
var (
	ErrOtherCluster = errors.New("another cluster")
	ErrOtherMember  = errors.New("another member")
)

// Self identifies a data directory. Cluster is empty as long as the log is, since a directory that
// has never acknowledged anything is free to join any cluster.
type Self struct {
	Cluster string
	ID      string
	Name    string
}

// A Hello is sent by the dialling member at the start of a Raft, election or read connection. It
// identifies the intended recipient, because Raft attributes a response to whichever member its
// configuration lists at that address. No other member may be allowed to answer.
type Hello struct {
	From Self
	To   string // member id of the intended recipient
}

// CheckHello returns an error if the node identified by self must reject the connection.
//
// If self doesn't belong to a cluster yet, it joins the caller's. In that case adopt is the
// cluster's id, which the node must persist before responding. This is safe because a cluster only
// knows a directory's id if that directory is one of its members.
func CheckHello(self Self, h Hello) (adopt string, err error) {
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
