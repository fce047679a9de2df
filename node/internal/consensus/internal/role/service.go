package role

import (
	"fmt"

	"github.com/dengine/dengine/node/internal/consensus/internal/outcome"
	"go.uber.org/zap"
)

// Cause is why a node must not serve requests, whatever its role in Raft is.
type Cause int

// The causes. A node may have several at the same time.
const (
	Removed    Cause = iota // the node is no longer a member of its cluster
	Superseded              // another cluster has succeeded the node's own
)

// refusals are the errors that clients get, by Cause.
var refusals = [...]error{
	Removed:    fmt.Errorf("%w: it was removed from the cluster", outcome.ErrOutOfService),
	Superseded: fmt.Errorf("%w: its cluster has been superseded", outcome.ErrOutOfService),
}

// SetOutOfService takes the node out of service: from now on every read and every write is refused,
// and the node reports that it is stopped. reason tells operators what happened and what to do; an
// empty reason withdraws the cause.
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

// OutOfService returns the error for a request while the node must not serve, and nil while it may.
// All requests are checked here.
func (f *Reporter) OutOfService() error {
	_, err := f.outOfServiceNow()
	return err
}

// outOfServiceNow returns the reason that SetOutOfService got, and the error for requests. Both are
// empty while the node may serve.
func (f *Reporter) outOfServiceNow() (reason string, refusal error) {
	for c := range f.outOfService {
		if reason := f.outOfService[c].Load(); reason != nil {
			return *reason, refusals[c]
		}
	}
	return "", nil
}
