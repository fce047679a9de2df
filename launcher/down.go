package launcher

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/launcher/internal/report"
)

// quietShutdown is how long a shutdown may take before we say what it is waiting for.
const quietShutdown = 2 * time.Second

// Down stops the whole cluster and waits for its processes to exit. If that takes a while, it names
// the remaining ones on progress. It succeeds if the cluster is not running.
func Down(ctx context.Context, cfg Config, out, progress io.Writer) error {
	defer watchShutdown(ctx, cfg.selector().status, func(message string) { fmt.Fprintln(progress, message) })()
	return SendCommand(ctx, cfg, out, "down", nil, 0)
}

// watchShutdown reports which processes are holding up a slow shutdown, and again whenever that
// changes, until stop is called.
func watchShutdown(
	ctx context.Context, status func(context.Context) (report.Status, error), say func(message string),
) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		var last string
		for {
			select {
			case <-time.After(quietShutdown):
			case <-ctx.Done():
				return
			}

			s, _ := status(ctx) // on error, there is nothing to name
			if names := awaitedProcesses(s); names != "" && names != last {
				last = names
				say("waiting for " + names + " to exit; if a debugger is attached, detach it")
			}
		}
	})

	return func() {
		cancel()
		wg.Wait()
	}
}

// awaitedProcesses lists the processes that a stopping cluster is waiting for. The nodes are only
// told to stop once the balancer has exited.
func awaitedProcesses(s report.Status) string {
	const format = "%s (pid %d)"
	if b := s.Balancer; b != nil && b.PID != 0 {
		return fmt.Sprintf(format, b.Name, b.PID)
	}

	var names []string
	for _, n := range s.Nodes {
		if n.PID != 0 {
			names = append(names, fmt.Sprintf(format, n.Name, n.PID))
		}
	}
	return strings.Join(names, ", ")
}
