package launcher

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/internal/program/terminal"
	"github.com/dengine/dengine/launcher/internal/control"
)

const (
	watchInterval = time.Second
	waitInterval  = 100 * time.Millisecond
)

// ErrNoWrites indicates that the cluster is running but not accepting writes. The printed status
// gives the reason.
var ErrNoWrites = errors.New("the cluster is not accepting writes")

// SendCommand runs an action on the cluster's processes and returns once it has taken effect.
//
// The kill, stop, start, restart, pause, resume, add, remove and replace actions take one name: n1,
// n2, …, lb, leader or follower. The partition, slow and heal actions take several nodes and
// require a cluster started with Config.Faults. If no name is given, add uses the lowest free name
// and heal applies to every node. delay is the time that slow adds to each round trip. The down
// action stops the whole cluster, and succeeds if it is not running. The start action also accepts
// several names, or "all". Given "all", restart restarts the nodes one at a time, and resume resumes
// every paused process.
func SendCommand(ctx context.Context, cfg Config, out io.Writer, command string, names []string, delay time.Duration) error {
	cluster := cfg.selector()
	message, err := cluster.send(ctx, command, names, delay)
	if command == "down" && errors.Is(err, control.ErrNotRunning) {
		if err := cluster.checkStopped(cfg.TempDir); err != nil {
			return err
		}
		return cfg.printer(out).message(fmt.Sprintf("nothing to stop: %v with %s%s", err, cluster, describeRunning(ctx)))
	}
	if err != nil {
		return cfg.suggester().explain(ctx, err)
	}

	return cfg.printer(out).message(message)
}

// withClient calls fn with a client for the selected cluster, and adds advice to any error.
func withClient(ctx context.Context, cfg Config, fn func(*control.Client) error) error {
	client, err := cfg.selector().client(ctx)
	if err != nil {
		return cfg.suggester().explain(ctx, err)
	}
	return cfg.suggester().explain(ctx, fn(client))
}

// Wait blocks until the cluster accepts writes. If it times out, the error explains what is
// missing. It may be called before the cluster has been started.
func Wait(ctx context.Context, cfg Config, out io.Writer, timeout time.Duration) error {
	waitCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	tick := time.Tick(waitInterval)
	lastErr := errors.New("no response")
	for {
		s, err := cfg.selector().status(waitCtx)
		switch {
		case err != nil:
			// Don't let our own timeout overwrite a more useful error.
			if waitCtx.Err() == nil {
				lastErr = err
			}
		case !s.Ready:
			lastErr = errors.New("the cluster is still starting")
		case s.AcceptsWrites():
			return cfg.printer(out).message(s.Summary())
		case s.BalancerProblem() != "":
			lastErr = fmt.Errorf("%s; %s", s.Summary(), s.BalancerProblem())
		default:
			lastErr = errors.New(s.Summary())
		}

		select {
		case <-tick:
		case <-waitCtx.Done():
			if ctx.Err() != nil {
				return cfg.suggester().explain(ctx, ctx.Err())
			}
			return fmt.Errorf("not ready after %v (--timeout): %w", timeout, cfg.suggester().explain(ctx, lastErr))
		}
	}
}

// Probe returns an error unless /readyz at addr returns 200. It also works with servers that Run
// did not start.
func Probe(addr string) error {
	client := noretry.Client{Addr: addr, Timeout: 5 * time.Second}
	defer client.Close()

	resp, err := client.Do(http.MethodGet, "/readyz", nil)
	if err != nil {
		return err
	}
	if !resp.OK() {
		return fmt.Errorf("%s is not ready: %s", addr, resp.Body)
	}
	return nil
}

// Status writes the state of every process. It returns [ErrNoWrites] if the cluster is not
// accepting writes.
func Status(ctx context.Context, cfg Config, out io.Writer) error {
	return withClient(ctx, cfg, func(c *control.Client) error {
		return printStatus(ctx, c, cfg.printer(out), "  ")
	})
}

// Watch writes the status every second until ctx is done. On a terminal, each status overwrites the
// previous one.
func Watch(ctx context.Context, cfg Config, out io.Writer) error {
	if ctx == nil {
		return errNilContext
	}

	p := cfg.printer(out)
	tick := time.Tick(watchInterval)
	return withClient(ctx, cfg, func(c *control.Client) error {
		for prefix := clearScreen; ; prefix = "" {
			var frame bytes.Buffer
			p.out = &frame
			err := printStatus(ctx, c, p, "")
			if ctx.Err() != nil {
				return nil
			}
			if err != nil && !errors.Is(err, ErrNoWrites) {
				return err
			}

			text := frame.String()
			if terminal.Is(out) {
				text = prefix + overwrite(text)
			}
			if _, err := io.WriteString(out, text); err != nil {
				return err
			}

			select {
			case <-tick:
			case <-ctx.Done():
			}
		}
	})
}

// printStatus fetches and prints the status once. It returns ErrNoWrites if the cluster is not
// accepting writes.
func printStatus(ctx context.Context, client *control.Client, p printer, indent string) error {
	s, err := client.Status(ctx)
	if err != nil {
		return err
	}
	if err := p.status(s, indent); err != nil {
		return err
	}

	if !s.AcceptsWrites() {
		return ErrNoWrites
	}
	return nil
}
