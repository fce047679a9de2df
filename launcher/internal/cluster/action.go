package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/launcher/internal/clusterdir"
	"github.com/dengine/dengine/launcher/internal/monitor"
	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/dengine/dengine/launcher/internal/report"
)

// A rejection is an error that explains why an action is not currently allowed.
type rejection struct{ code, message string }

func (r *rejection) Error() string { return r.message }
func (r *rejection) Code() string  { return r.code }

func reject(code, format string, args ...any) error {
	return &rejection{code, fmt.Sprintf(format, args...)}
}

var (
	processActions = []string{"kill", "stop", "start", "restart", "pause", "resume"}
	memberActions  = []string{"add", "remove", "replace"} // serialised by membersMu
	networkActions = []string{"partition", "slow", "heal"}
)

// RunAction applies an action to target, waits for it to take effect and returns a message for the
// user.
//
// The target is a process name, "leader" or "follower". The start action and the network actions
// also accept a comma-separated list, and start, restart and resume accept "all". Any resulting
// events are attributed to cause. delay is the latency that the slow action adds to each round trip.
func (c *Cluster) RunAction(ctx context.Context, cause, action, target string, delay time.Duration) (string, error) {
	if all := slices.Concat(processActions, memberActions, networkActions); !slices.Contains(all, action) {
		return "", reject("unknown_action", "unknown action %q: must be one of %s", action, strings.Join(all, ", "))
	}
	if !c.ready.Load() {
		return "", reject("not_ready", "the cluster is still starting; try again when it is ready")
	}

	if slices.Contains(networkActions, action) {
		return c.changeNetwork(cause, action, target, delay)
	}
	if action == "start" && (target == "all" || strings.Contains(target, ",")) {
		return c.startSeveral(ctx, cause, target)
	}
	if action == "restart" && target == "all" {
		return c.restartNodes(ctx, cause)
	}
	if action == "resume" && target == "all" {
		return c.resumeAll(ctx, cause)
	}

	changesMembers := slices.Contains(memberActions, action)
	p, _ := c.snapshot()
	if changesMembers && !clusterdir.RunsDengineNodes(p) {
		return "", reject("no_members",
			"%s requires dengine nodes with {dir} as their data directory, and %q does not start one; "+
				"start the cluster with a different --nodes",
			action, p.Command)
	}
	if changesMembers {
		c.membersMu.Lock()
		defer c.membersMu.Unlock()
	}

	if changesMembers || action == "start" || action == "restart" {
		// The processes' arguments still refer to the directory's original path.
		if path := c.dir.CurrentPath(); path != p.Dir {
			return "", reject("moved",
				"the data directory was moved from %s to %s; stop the cluster with the down command and start it with --data-dir %s",
				p.Dir, path, path)
		}
		// Another cluster may be using the path by now.
		if c.dir.Deleted() {
			return "", reject("deleted",
				"the data directory %s was deleted or replaced; stop the cluster with the down command", p.Dir)
		}
	}

	if action == "add" {
		if err := c.checkNotCanceled(ctx, action, target); err != nil {
			return "", err
		}
		return c.addNode(cause, target)
	}

	ch, err := c.resolve(action, target)
	if err != nil {
		return "", err
	}

	ch.actionMu.Lock()
	defer ch.actionMu.Unlock()
	if err := c.checkNotCanceled(ctx, action, target); err != nil {
		return "", err
	}

	defer c.monitor.SetCause(ch.Name, cause)()
	return c.applyAction(ctx, cause, action, ch)
}

// applyAction applies an action to a single process. The caller must hold ch.actionMu.
func (c *Cluster) applyAction(ctx context.Context, cause, action string, ch *child) (string, error) {
	run, err := ch.Running()
	running := err == nil
	startHint := c.cfg.Command + " start " + ch.Name

	switch {
	case action == "remove":
		return c.removeNode(cause, ch)
	case action == "replace":
		return c.replaceNode(cause, ch)
	case action == "start" && running:
		return "", reject("running", "%s", c.describeRunning(ch, run))
	case action == "start":
		return c.startChild(ctx, ch, "started")
	case action == "restart" && !running:
		return c.startChild(ctx, ch, "started (it was not running)")
	case !running:
		return "", reject("not_running", "%s is not running; start it with: %s", ch.Name, startHint)
	case action == "kill":
		run.Kill(process.Killed)
		return fmt.Sprintf("%s (pid %d) was killed; start it again with: %s", ch.Name, run.PID, startHint), nil
	case action == "stop":
		stopped := c.stopRun(ch, run)
		return stopped + "; start it again with: " + startHint, nil
	case action == "restart":
		stopped := c.stopRun(ch, run)
		started, err := c.startChild(ctx, ch, "started")
		return stopped + "\n" + started, err
	}
	return c.setPaused(ch, run, action == "pause")
}

// startSeveral starts the processes in target, which is "all" or a comma-separated list of names.
// It skips those that are already running, and a failure does not keep the rest from starting.
func (c *Cluster) startSeveral(ctx context.Context, cause, target string) (string, error) {
	_, children := c.snapshot()
	if target != "all" {
		children = nil
		for name := range strings.SplitSeq(target, ",") {
			ch, err := c.resolve("start", name)
			if err != nil {
				return "", err
			}
			children = append(children, ch)
		}
	}

	var messages []string
	var errs []error
	for _, ch := range children {
		if run, err := ch.Running(); err == nil {
			messages = append(messages, c.describeRunning(ch, run))
			continue
		}
		message, err := c.RunAction(ctx, cause, "start", ch.Name, 0)
		messages = append(messages, message)
		errs = append(errs, err)
	}
	return strings.Join(messages, "\n"), errors.Join(errs...)
}

// describeRunning explains why a process does not need to be started.
func (c *Cluster) describeRunning(ch *child, run *process.Run) string {
	if run.Paused() {
		return fmt.Sprintf("%s is paused; resume it with: %s resume %[1]s", ch.Name, c.cfg.Command)
	}
	return ch.Name + " is already running"
}

// resumeAll resumes every paused process.
func (c *Cluster) resumeAll(ctx context.Context, cause string) (string, error) {
	_, children := c.snapshot()
	var messages []string
	var errs []error
	for _, ch := range children {
		if run, err := ch.Running(); err == nil && run.Paused() {
			message, err := c.RunAction(ctx, cause, "resume", ch.Name, 0)
			messages = append(messages, message)
			errs = append(errs, err)
		}
	}
	return cmp.Or(strings.Join(messages, "\n"), "no process is paused"), errors.Join(errs...)
}

// restartNodes restarts the nodes one at a time, and stops at the first failure. The balancer keeps
// running, so that clients see no errors.
func (c *Cluster) restartNodes(ctx context.Context, cause string) (string, error) {
	// Start with nodes that are down, to preserve the majority. End with the leader, so that
	// leadership only moves once.
	p, _ := c.snapshot()
	var unready, followers, leader []string
	for _, name := range p.Names() {
		switch {
		case !c.monitor.Node(name).IsReady():
			unready = append(unready, name)
		case name != c.monitor.Leader():
			followers = append(followers, name)
		default:
			leader = append(leader, name)
		}
	}

	var messages []string
	for _, name := range slices.Concat(unready, followers, leader) {
		message, err := c.RunAction(ctx, cause, "restart", name, 0)
		if err != nil {
			return "", fmt.Errorf("the rolling restart stopped at %s: %w", name, err)
		}
		messages = append(messages, message)
	}
	return strings.Join(messages, "\n"), nil
}

// checkNotCanceled returns an error if the cluster began shutting down, or the client disconnected,
// while the action was waiting for its turn.
func (c *Cluster) checkNotCanceled(ctx context.Context, action, target string) error {
	switch {
	case c.ctx.Err() != nil:
		return reject("stopping", "%v", process.ErrClosed)
	case ctx.Err() != nil:
		return fmt.Errorf("%s %s: the client disconnected", action, target)
	}
	return nil
}

// resolve returns the process that target refers to.
//
// The aliases "leader" and "follower" always select a running, reachable node, so they make no
// sense for start, resume or heal. Membership changes reject them too, to avoid hitting the wrong
// node by accident.
func (c *Cluster) resolve(action, target string) (*child, error) {
	_, children := c.snapshot()
	var names []string
	for _, ch := range children {
		names = append(names, ch.Name)
	}
	all := strings.Join(names, ", ")

	name := target
	if target == "leader" || target == "follower" {
		if slices.Contains(append(memberActions, "start", "resume", "heal"), action) {
			return nil, reject("needs_name", "%s requires a process name: %s", action, all)
		}
		name = c.monitor.Leader()
		if target == "follower" {
			name = c.monitor.Follower()
		}
		if name == "" {
			return nil, reject("no_"+target, "there is no %s at the moment; specify a process name: %s", target, all)
		}
	}

	if ch := findChild(children, name); ch != nil {
		return ch, nil
	}
	return nil, reject("unknown_name", "unknown process %q: must be one of %s, leader, follower", target, all)
}

// stopRun stops a process gracefully and returns a message for the user.
func (c *Cluster) stopRun(ch *child, run *process.Run) string {
	c.monitor.Stopping(ch.Name)
	message := fmt.Sprintf("%s (pid %d) was stopped", ch.Name, run.PID)
	if !run.Stop(c.cfg.Grace, c.cfg.SkipGrace) {
		message += fmt.Sprintf(" (with SIGKILL, because it did not exit within %v)", c.cfg.Grace)
	}
	return message
}

// setPaused pauses or resumes a process.
func (c *Cluster) setPaused(ch *child, run *process.Run, pause bool) (string, error) {
	switch paused := run.Paused(); {
	case pause && paused:
		return "", reject("paused", "%s is already paused; resume it with: %s resume %s", ch.Name, c.cfg.Command, ch.Name)
	case !pause && !paused:
		return "", reject("not_paused", "%s is not paused", ch.Name)
	}

	if !pause {
		c.monitor.SetReachability(ch.Name, report.EventResume) // first, or it would ignore the node's next report
		return fmt.Sprintf("%s (pid %d) was resumed", ch.Name, run.PID), run.SetPaused(false)
	}

	// The pause is timed from the signal, because finding the process's descendants can take a while.
	err := run.SetPaused(true)
	c.monitor.SetReachability(ch.Name, report.EventPause)
	return fmt.Sprintf("%s (pid %d) was paused; resume it with: %s resume %[1]s", ch.Name, run.PID, c.cfg.Command), err
}

// startChild starts a process and waits for it to become ready. If there is no majority, no node
// can become ready, so it only waits for a response. verb describes the action in the returned
// message, for example "started".
func (c *Cluster) startChild(ctx context.Context, ch *child, verb string) (string, error) {
	p, _ := c.snapshot()
	if conflict := process.CheckPorts(p.Addresses(ch.Name, false)); conflict != nil {
		conflict.Hint = "Stop the processes that are using them, then start " + ch.Name + " again."
		return "", conflict
	}

	run, err := ch.Start()
	if errors.Is(err, process.ErrClosed) && c.ctx.Err() == nil {
		return "", reject("unknown_name", "%s was removed in the meantime", ch.Name)
	}
	if err != nil {
		return "", err
	}
	if c.fault(ch.Name).partitioned {
		return fmt.Sprintf("%s was %s (pid %d); it is cut off and will not be ready until you run: %s heal",
			ch.Name, verb, run.PID, c.cfg.Command), nil
	}

	// Stop waiting if the process exits or takes too long.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(run.Exited, func() { cancel(process.ErrNotRunning) })()
	timeout := time.AfterFunc(c.cfg.ReadyTimeout, func() { cancel(errReadyTimeout) })
	defer timeout.Stop()

	note := ""
	switch {
	case ch.Name != plan.BalancerName:
		note, err = c.waitForNode(ctx, ch.Name, timeout)
	case c.monitor.Leader() != "":
		err = c.waitForBalancer(ctx, healthcheck.PathReady)
	default:
		err = c.waitForBalancer(ctx, healthcheck.PathLive)
	}

	switch {
	case errors.Is(err, process.ErrNotRunning):
		return "", startError(ch.Name, fmt.Sprintf("exited while starting (%v)", ch.Status().Exit), run.LastLines())
	case err != nil:
		return "", startError(ch.Name, fmt.Sprintf("is running (pid %d) but not ready: %v", run.PID, err), run.LastLines())
	}
	return fmt.Sprintf("%s was %s (pid %d)%s", ch.Name, verb, run.PID, note), nil
}

// waitForNode waits until a node is ready and no longer a learner. If there is no majority, it
// returns as soon as the node responds, with a note that explains this to the user. The timeout is
// reset whenever the node makes progress in catching up.
func (c *Cluster) waitForNode(ctx context.Context, name string, timeout *time.Timer) (note string, err error) {
	var node monitor.Node
	progress := 0
	err = c.monitor.WaitFor(ctx, func([]monitor.Node) bool {
		node = c.monitor.Node(name)
		if percent := node.Report.CatchUpPercent; percent != nil && *percent > progress {
			progress = *percent
			timeout.Reset(c.cfg.ReadyTimeout)
		}

		if q := c.monitor.Quorum(map[string]bool{name: true}); node.Up && !q.OK {
			note = fmt.Sprintf("; there is no majority yet: %d of %d voters are running, %d are needed",
				q.Running, q.Voters, q.Needed)
		}

		// The next command counts the voters in the leader's report, which can lag behind the node's.
		role := node.Report.Role
		leader := c.monitor.Node(node.Report.Leader.ID)
		isReadyVoter := node.IsReady() && role != healthcheck.RoleLearner && !leader.OmitsVoter(node)
		return note != "" || isReadyVoter || role == healthcheck.RoleStopped
	})

	switch {
	case err == nil && node.Report.Role == healthcheck.RoleStopped:
		return "", fmt.Errorf("%s; to start it with an empty data directory, use: %s replace %s",
			node.Describe(), c.cfg.Command, name)
	case errors.Is(err, errReadyTimeout):
		return "", fmt.Errorf("%w (--wait %v): %s", err, c.cfg.ReadyTimeout, node.Describe())
	}
	return note, err
}
