package role

import (
	"fmt"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"go.uber.org/zap"
)

// A Cause is a reason for taking a node out of service, regardless of its Raft role.
type Cause int

// More than one cause can apply at a time.
const (
	Removed    Cause = iota // the node is no longer a member of its cluster
	Superseded              // the node's cluster has been replaced by a successor
	Rival                   // another cluster is running on the listed nodes
)

// causeErrors maps each Cause to the error returned to clients.
var causeErrors = [...]error{
	Removed:    fmt.Errorf("%w: it was removed from the cluster", outcome.ErrOutOfService),
	Superseded: fmt.Errorf("%w: its cluster has been superseded", outcome.ErrOutOfService),
	Rival:      fmt.Errorf("%w: another cluster is running on the nodes that it lists", outcome.ErrOutOfService),
}

// SetOutOfService takes the node out of service, so that it rejects all reads and writes and
// reports itself as stopped. reason tells the operator what happened and what to do. An empty
// reason clears the cause.
func (r *Reporter) SetOutOfService(c Cause, reason string) {
	if reason == "" {
		if old := r.outOfService[c].Swap(nil); old == nil {
			return
		}
		r.Log.Info("this node is back in service")
	} else {
		if old := r.outOfService[c].Swap(&reason); old != nil {
			return
		}
		r.Log.Error("this node is out of service", zap.String("reason", reason))
	}

	r.Report()
}

// OutOfService returns an error if the node is out of service. It is called for every request.
func (r *Reporter) OutOfService() error {
	_, err := r.outOfServiceReason()
	return err
}

// outOfServiceReason returns the reason passed to SetOutOfService and the error to give clients. It
// returns zero values if the node is in service.
func (r *Reporter) outOfServiceReason() (reason string, err error) {
	for c := range r.outOfService {
		if reason := r.outOfService[c].Load(); reason != nil {
			return *reason, causeErrors[c]
		}
	}
	return "", nil
}
