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

	"github.com/dengine/dengine/internal/files/sockdir"
	"github.com/dengine/dengine/launcher/internal/clusterdir"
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

// A selector finds the running cluster that matches all of its fields. If none of them is set, the
// user must have exactly one running cluster.
type selector struct {
	socket     string
	dataDir    string
	portOffset *int
}

// String describes how the cluster was selected, for use in messages.
func (s selector) String() string {
	return cmp.Or(plan.QuoteShell(s.flags()...), "user id "+strconv.Itoa(os.Getuid()))
}

// flags returns the flags that select this cluster, each followed by its value.
func (s selector) flags() (flags []string) {
	for _, f := range [][2]string{{"--socket", s.socket}, {"--data-dir", s.dataDir}} {
		if f[1] != "" {
			path, _ := filepath.Abs(f[1]) // fails only if the working directory was deleted
			flags = append(flags, f[0], path)
		}
	}
	if s.portOffset != nil {
		flags = append(flags, "--port-offset", strconv.Itoa(*s.portOffset))
	}
	return flags
}

// client returns a client for the selected cluster.
func (s selector) client(ctx context.Context) (*control.Client, error) {
	var found []string
	switch {
	case s.socket != "":
		found = findByLink(ctx, s.socket)
	case s.dataDir != "":
		found = findByDir(ctx, s.dataDir)
	case s.portOffset != nil:
		found = control.FindByOffset(*s.portOffset)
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
	wrongOffset := s.portOffset != nil && !control.HasOffset(socket, *s.portOffset)
	wrongDir := false
	if s.socket != "" && s.dataDir != "" {
		inDir := findByDir(ctx, s.dataDir)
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

// status fetches the selected cluster's status.
func (s selector) status(ctx context.Context) (report.Status, error) {
	client, err := s.client(ctx)
	if err != nil {
		return report.Status{}, err
	}
	return client.Status(ctx)
}

// send runs an action on the selected cluster and returns its message.
func (s selector) send(ctx context.Context, action string, names []string, delay time.Duration) (string, error) {
	client, err := s.client(ctx)
	if err != nil {
		return "", err
	}
	return client.Send(ctx, action, names, delay)
}

// checkStopped returns an error if the selected cluster may be running even though its control
// socket was not found. An empty selector checks the temporary directories in tempDir.
func (s selector) checkStopped(tempDir string) error {
	var dirs []string
	if s.dataDir != "" {
		dirs = []string{s.dataDir}
	} else if len(s.flags()) == 0 {
		dirs = clusterdir.FindTemporary(tempDir)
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
