package reconfig

import (
	"context"
	"errors"
	"fmt"

	"github.com/dengine/dengine/node/internal/consensus/internal/membership"
)

// Errors returned by RequestBootstrap.
var (
	ErrClusterExists = errors.New("init only creates a cluster that never existed")
	ErrNodesMissing  = errors.New("every listed node must confirm that it is empty")
)

// RequestBootstrap checks that the initial members are all running and empty, and then asks the
// first of them to bootstrap the cluster. The request stands until ctx is done.
func (j *Joiner) RequestBootstrap(ctx context.Context) error {
	own := j.directory()
	others := directories(j.discover(""))
	if reason := membership.WhyNotNew(own, others); reason != "" {
		return fmt.Errorf("%w, but %s", ErrClusterExists, reason)
	}
	if reason := membership.WhyIncomplete(own, others); reason != "" {
		return fmt.Errorf("%w: %s", ErrNodesMissing, reason)
	}

	j.initRequests.Add(1)
	context.AfterFunc(ctx, func() { j.initRequests.Add(-1) })
	return nil
}
