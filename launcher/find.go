package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/files/filelock"
	"github.com/dengine/dengine/internal/files/sockdir"
	"github.com/dengine/dengine/launcher/internal/control"
	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/report"
)

// listTimeout bounds the status queries in listRunning, since a cluster that is still starting up
// may not respond.
const listTimeout = 10 * time.Second

var (
	errAmbiguous = errors.New("several clusters are running")
	errMismatch  = errors.New("these flags do not select the same cluster")
)

// client returns a client for the running cluster that matches all of Socket, DataDir and
// PortOffset. If none of them is set, the user must have exactly one running cluster.
func (c Config) client(ctx context.Context) (*control.Client, error) {
	var found []string
	switch {
	case c.Socket != "":
		found = findByLink(ctx, c.Socket)
	case c.DataDir != "":
		found = findByDir(ctx, c.DataDir)
	case c.PortOffset != nil:
		found = control.FindByOffset(*c.PortOffset)
	default:
		found = control.FindAll()
	}
	if len(found) == 0 {
		return nil, control.ErrNotRunning
	}
	if len(found) > 1 {
		return nil, errAmbiguous
	}

	client := control.NewClient(found[0])
	socket := client.Socket()
	wrongOffset := c.PortOffset != nil && !control.HasOffset(socket, *c.PortOffset)
	wrongDir := false
	if c.Socket != "" && c.DataDir != "" {
		inDir := findByDir(ctx, c.DataDir)
		wrongDir = !slices.Contains(inDir, socket)
		if wrongDir && len(inDir) > 0 {
			return nil, errMismatch
		}
	}
	if !wrongOffset && !wrongDir {
		return client, nil
	}
	if !client.IsRunning() {
		return nil, control.ErrNotRunning
	}
	return nil, errMismatch
}

// findByDir is like control.FindByDir but also finds a cluster whose directory has been deleted.
func findByDir(ctx context.Context, dir string) []string {
	if found := control.FindByDir(dir); len(found) > 0 {
		return found
	}

	return findByStatus(ctx, func(s report.Status) bool { return sockdir.Canonical(s.Dir) == sockdir.Canonical(dir) })
}

// findByLink returns link, which may also be the path of a socket. If the symlink has been deleted,
// it returns the socket of the cluster that created it.
func findByLink(ctx context.Context, link string) []string {
	if control.NewClient(link).IsRunning() {
		return []string{link}
	}
	if found := findByStatus(ctx, func(s report.Status) bool { return s.Socket == control.LinkPath(link) }); len(found) > 0 {
		return found
	}
	return []string{link} // connecting to it will show what is wrong
}

// findByStatus returns the sockets of the user's clusters whose status matches.
func findByStatus(ctx context.Context, matches func(report.Status) bool) []string {
	var found []string
	for _, r := range listRunning(ctx) {
		if r.err == nil && matches(r.status) {
			found = append(found, r.socket)
		}
	}
	return found
}

// withClient calls fn with a client for the selected cluster, and passes any error through
// explain.
func (c Config) withClient(ctx context.Context, fn func(*control.Client) error) error {
	client, err := c.client(ctx)
	if err != nil {
		return c.explain(ctx, err)
	}
	return c.explain(ctx, fn(client))
}

// explain adds advice to err if the command was interrupted or no cluster could be selected. In the
// latter case, it also lists the running clusters. Other errors are returned unchanged.
func (c Config) explain(ctx context.Context, err error) error {
	switch {
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("interrupted; the command may still take effect; check with: %s status", c.command())
	case errors.Is(err, errAmbiguous):
		err = fmt.Errorf("%w; select one with the flag shown below", err)
	case errors.Is(err, errMismatch):
		err = fmt.Errorf("%s: %w; specify only one of them", c.selection(), err)
	case errors.Is(err, control.ErrNotRunning):
		err = fmt.Errorf("%w with %s; start one with: %s", err, c.selection(), c.startCommand())
	default:
		return err
	}
	return fmt.Errorf("%w%s", err, describeRunning(ctx))
}

// explainLocked suggests an alternative command if err means that another cluster is using the
// ports, data directory or socket symlink. The suggestion keeps --data-dir only if dirUsable is
// true.
func (c Config) explainLocked(ctx context.Context, err error, o plan.Options, dirUsable bool) error {
	if !errors.Is(err, filelock.ErrLocked) {
		return err
	}

	other := "another one"
	var omit []string
	if !dirUsable {
		other = "a separate, temporary one"
		omit = append(omit, "data-dir")
	}
	if c.Socket != "" && control.NewClient(c.Socket).IsRunning() {
		omit = append(omit, "socket")
	}
	return fmt.Errorf("%w; stop the running cluster with the down command, or start %s:\n  %s%s",
		err, other, c.commandOnFreePorts(o, omit...), describeRunning(ctx))
}

// runningCluster is a cluster's response to a status request.
type runningCluster struct {
	socket string
	status report.Status
	err    error
}

// listRunning queries the user's clusters concurrently, so that a hung one cannot hide the others.
func listRunning(ctx context.Context) []runningCluster {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()

	sockets := control.FindAll()
	clusters := make([]runningCluster, len(sockets))
	var wg sync.WaitGroup
	for i, socket := range sockets {
		wg.Go(func() {
			status, err := control.NewClient(socket).Status(ctx)
			clusters[i] = runningCluster{socket, status, err}
		})
	}
	wg.Wait()
	return clusters
}

// describeRunning lists the user's running clusters, each with a flag that selects it.
func describeRunning(ctx context.Context) string {
	clusters := listRunning(ctx)
	if len(clusters) == 0 {
		return ""
	}

	text := "\nyour running clusters:"
	for _, r := range clusters {
		selector := plan.QuoteShell("--socket", r.socket)
		if r.err != nil {
			text += fmt.Sprintf("\n  %s  %v", selector, r.err)
			continue
		}

		// If the directory was deleted, its path may now belong to another cluster.
		s := r.status
		if slices.Contains(control.FindByDir(s.Dir), r.socket) {
			selector = plan.QuoteShell("--data-dir", s.Dir)
		}
		text += fmt.Sprintf("\n  %s  ports %s  since %s  pid %d",
			selector, strings.Join(s.Ports(), " "), s.Started.Local().Format(time.DateTime), s.PID)
	}
	return text
}

// selection describes how the cluster was selected, for use in messages.
func (c Config) selection() string {
	return cmp.Or(plan.QuoteShell(c.flags()...), "user id "+strconv.Itoa(os.Getuid()))
}

// command returns the prefix for suggested commands: the dengine-up executable, followed by at most
// one flag to select this cluster.
func (c Config) command() string {
	flags := c.flags()
	return c.commandLine(flags[:min(2, len(flags))])
}

// commandLine returns a shell-quoted dengine-up command with the given flags.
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
	if c.PortOffset != nil {
		flags = append(flags, "--port-offset", strconv.Itoa(*c.PortOffset))
	}
	return flags
}
