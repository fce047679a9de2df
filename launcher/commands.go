package launcher

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/launcher/internal/clusterdir"
	"github.com/dengine/dengine/launcher/internal/control"
	"github.com/dengine/dengine/launcher/internal/report"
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
	message, err := cfg.send(ctx, command, names, delay)
	if command == "down" && errors.Is(err, control.ErrNotRunning) {
		if err := cfg.checkStopped(); err != nil {
			return err
		}
		return cfg.writeMessage(out, fmt.Sprintf("nothing to stop: %v with %s%s", err, cfg.selection(), describeRunning(ctx)))
	}
	if err != nil {
		return cfg.explain(ctx, err)
	}

	return cfg.writeMessage(out, message)
}

// checkStopped returns an error if the selected cluster may be running even though its control
// socket was not found.
func (c Config) checkStopped() error {
	var dirs []string
	if c.DataDir != "" {
		dirs = []string{c.DataDir}
	} else if len(c.flags()) == 0 {
		dirs = clusterdir.FindTemporary(c.TempDir)
	}

	for _, dir := range dirs {
		pid, locked, err := clusterdir.Holder(dir)
		if err != nil {
			return fmt.Errorf("cannot tell whether a cluster is running in %s: %w; run this command as the user who started it", dir, err)
		}
		if pid != "" {
			return fmt.Errorf("dengine-up (pid %s) is running in %s, but its control socket cannot be reached from here; "+
				"stop it with kill, or run this command in the container or namespace where it was started", pid, dir)
		}
		if locked {
			return fmt.Errorf("dengine-up is running in %s, but its control socket cannot be reached from here; "+
				"stop the container where it was started, or run this command inside it", dir)
		}
	}
	return nil
}

func (c Config) send(ctx context.Context, command string, names []string, delay time.Duration) (string, error) {
	client, err := c.client(ctx)
	if err != nil {
		return "", err
	}
	return client.Send(ctx, command, names, delay)
}

func (c Config) fetchStatus(ctx context.Context) (report.Status, error) {
	client, err := c.client(ctx)
	if err != nil {
		return report.Status{}, err
	}
	return client.Status(ctx)
}

func (c Config) writeMessage(out io.Writer, message string) error {
	if c.JSON {
		return json.NewEncoder(out).Encode(map[string]string{"message": message})
	}
	_, err := fmt.Fprintln(out, message)
	return err
}

// Wait blocks until the cluster accepts writes. If it times out, the error explains what is
// missing. It may be called before the cluster has been started.
func Wait(ctx context.Context, cfg Config, out io.Writer, timeout time.Duration) error {
	waitCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	tick := time.Tick(waitInterval)
	lastErr := errors.New("no response")
	for {
		s, err := cfg.fetchStatus(waitCtx)
		switch {
		case err != nil:
			// Don't let our own timeout overwrite a more useful error.
			if waitCtx.Err() == nil {
				lastErr = err
			}
		case !s.Ready:
			lastErr = errors.New("the cluster is still starting")
		case s.AcceptsWrites():
			return cfg.writeMessage(out, s.Summary())
		case s.BalancerProblem() != "":
			lastErr = fmt.Errorf("%s; %s", s.Summary(), s.BalancerProblem())
		default:
			lastErr = errors.New(s.Summary())
		}

		select {
		case <-tick:
		case <-waitCtx.Done():
			if ctx.Err() != nil {
				return cfg.explain(ctx, ctx.Err())
			}
			return fmt.Errorf("not ready after %v (--timeout): %w", timeout, cfg.explain(ctx, lastErr))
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
	return cfg.withClient(ctx, func(c *control.Client) error {
		return cfg.writeStatus(ctx, c, out, cfg.text(out), "  ")
	})
}

// Watch writes the status every second until ctx is done. On a terminal, each status overwrites the
// previous one.
func Watch(ctx context.Context, cfg Config, out io.Writer) error {
	if ctx == nil {
		return errNilContext
	}

	tick := time.Tick(watchInterval)
	return cfg.withClient(ctx, func(c *control.Client) error {
		for prefix := clearScreen; ; prefix = "" {
			var frame bytes.Buffer
			err := cfg.writeStatus(ctx, c, &frame, cfg.text(out), "")
			if ctx.Err() != nil {
				return nil
			}
			if err != nil && !errors.Is(err, ErrNoWrites) {
				return err
			}

			text := frame.String()
			if isTerminal(out) {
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

// writeStatus fetches and prints the status once. JSON output is indented with indent, or written
// on a single line if indent is empty.
func (c Config) writeStatus(ctx context.Context, client *control.Client, out io.Writer, text report.Text, indent string) error {
	s, err := client.Status(ctx)
	if err != nil {
		return err
	}

	if c.JSON {
		enc := json.NewEncoder(out)
		enc.SetIndent("", indent)
		err = enc.Encode(s)
	} else {
		err = text.WriteStatus(out, s)
	}
	if err != nil {
		return err
	}

	if !s.AcceptsWrites() {
		return ErrNoWrites
	}
	return nil
}
