package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/files/filelock"
	"github.com/dengine/dengine/launcher/internal/control"
	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/process"
)

// listTimeout limits the time for a list of running clusters. A cluster that has just been started
// may not answer yet.
const listTimeout = 10 * time.Second

var errSeveral = errors.New("several clusters are running")

// client returns a client for the running cluster that Socket, DataDir or PortOffset select. If
// none of them is set, that is the only running cluster of the user.
func (c Config) client() (*control.Client, error) {
	if c.Socket != "" {
		return control.NewClient(c.Socket), nil
	}
	switch found := control.Find(c.DataDir, c.PortOffset); len(found) {
	case 0:
		return nil, control.ErrNotRunning
	case 1:
		return control.NewClient(found[0]), nil
	}
	return nil, errSeveral
}

// withClient calls command with a client for the selected cluster. Its errors say what the user can
// do.
func (c Config) withClient(ctx context.Context, command func(*control.Client) error) error {
	client, err := c.client()
	if err == nil {
		err = command(client)
	}
	return c.explain(ctx, err)
}

// explain adds to an error what the user can do, and which clusters are running.
func (c Config) explain(ctx context.Context, err error) error {
	switch {
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("interrupted; the command may still take effect; check with: %s status", c.command())
	case errors.Is(err, errSeveral):
		err = fmt.Errorf("%w; select one with the flag shown below", err)
	case errors.Is(err, control.ErrNotRunning):
		flags := c.flags()
		selection := cmp.Or(plan.QuoteShell(flags...), "user id "+strconv.Itoa(os.Getuid()))
		err = fmt.Errorf("%w with %s; start one with: %s", err, selection, c.commandLine(flags))
	case errors.Is(err, filelock.ErrLocked):
		o := plan.Options{BalancerKind: c.Balancer, LogLevel: c.LogLevel, Faults: c.Faults}
		other := cmp.Or(process.FreeOffset(o, c.Nodes), "another --port-offset")
		err = fmt.Errorf("%w; stop the running cluster with the down command, or start another one with %s and its own --data-dir and --socket",
			err, other)
	default:
		return err
	}
	return fmt.Errorf("%w%s", err, describeRunning(ctx))
}

// describeRunning describes the running clusters of the user. Each line starts with the flag that
// selects the cluster.
func describeRunning(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	sockets := control.Find("", 0)
	texts := make([]string, len(sockets))
	var asking sync.WaitGroup
	for i, socket := range sockets {
		asking.Go(func() { // a cluster that hangs must not use up the time of the others
			s, err := control.NewClient(socket).Status(ctx)
			if err != nil {
				texts[i] = fmt.Sprintf("\n  --socket %s  %v", socket, err)
			} else {
				texts[i] = fmt.Sprintf("\n  %s  ports %s  since %s  pid %d",
					plan.QuoteShell("--data-dir", s.Dir), strings.Join(s.Ports(), " "),
					s.Started.Local().Format(time.DateTime), s.PID)
			}
		})
	}
	asking.Wait()
	lines := strings.Join(texts, "")
	if lines != "" {
		lines = "\nyour running clusters:" + lines
	}
	return lines
}

// command returns how the user calls dengine-up for this cluster, for the commands in the output.
// One flag selects the cluster.
func (c Config) command() string {
	flags := c.flags()
	return c.commandLine(flags[:min(2, len(flags))])
}

// commandLine returns the call of dengine-up with these flags, quoted for a shell.
func (c Config) commandLine(flags []string) string {
	return plan.QuoteShell(append([]string{c.Program}, flags...)...)
}

// flags returns the flags that select this cluster, each followed by its value.
func (c Config) flags() (flags []string) {
	for _, f := range [][2]string{{"--socket", c.Socket}, {"--data-dir", c.DataDir}} {
		if f[1] != "" {
			path, _ := filepath.Abs(f[1]) // fails only if the working directory was deleted
			flags = append(flags, f[0], path)
		}
	}
	if c.PortOffset != 0 {
		flags = append(flags, "--port-offset", strconv.Itoa(c.PortOffset))
	}
	return flags
}
