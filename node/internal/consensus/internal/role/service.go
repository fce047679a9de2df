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
)

// causeErrors maps each Cause to the error returned to clients.
var refusals = [...]error{
	Removed:    fmt.Errorf("%w: it was removed from the cluster", outcome.ErrOutOfService),
	Superseded: fmt.Errorf("%w: its cluster has been superseded", outcome.ErrOutOfService),
}

// SetOutOfService takes the node out of service, so that it rejects all reads and writes and
// reports itself as stopped. reason tells the operator what happened and what to do. An empty
// reason clears the cause.
func (f *Reporter) SetOutOfService(c Cause, reason string) {
	if reason == "" {
		if old := f.outOfService[c].Swap(nil); old == nil {
			return
		}
		f.Log.Info("this node is back in service")
	} else {
		if old := f.outOfService[c].Swap(&reason); old != nil {
			return
		}
		f.Log.Error("this node is out of service", zap.String("reason", reason))
	}

	f.Report()
}

// OutOfService returns an error if the node is out of service. It is called for every request.
func (f *Reporter) OutOfService() error {
	_, err := f.outOfServiceNow()
	return err
}

// outOfServiceReason returns the reason passed to SetOutOfService and the error to give clients. It
// returns zero values if the node is in service.
func (f *Reporter) outOfServiceNow() (reason string, refusal error) {
	for c := range f.outOfService {
		if reason := f.outOfService[c].Load(); reason != nil {
			return *reason, refusals[c]
		}
	}
	return "", nil
}
