package launcher

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/dengine/dengine/internal/files/filelock"
	"github.com/dengine/dengine/launcher/internal/clusterdir"
	"github.com/dengine/dengine/launcher/internal/control"
	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/process"
)

// A suggester builds the shell commands that our messages suggest, starting from the one that the
// user ran.
type suggester struct {
	program string   // how dengine-up was invoked
	args    []string // the arguments that followed program

	// What those arguments and the environment amount to.
	cluster selector
	nodes   nodeOptions
	size    int // Config.Nodes
}

// command returns the prefix for suggested commands: the dengine-up executable, followed by at most
// one flag to select this cluster.
func (s suggester) command() string {
	flags := s.cluster.flags()
	return s.commandLine(flags[:min(2, len(flags))])
}

// commandLine returns a shell-quoted dengine-up command with the given flags.
func (s suggester) commandLine(flags []string) string {
	return plan.QuoteShell(append([]string{s.program}, flags...)...)
}

// commandOnFreePorts is like commandWithout but also switches to a free port offset.
func (s suggester) commandOnFreePorts(o plan.Options, omit ...string) string {
	command := s.commandWithout(append(omit, "port-offset")...) + " --port-offset "
	claimed := func(offset int) bool { return len(control.FindByOffset(offset)) > 0 }
	offset, ok := process.FreeOffset(o, s.size, claimed)
	if !ok {
		return command + "N"
	}
	return command + strconv.Itoa(offset)
}

// commandWithout returns the user's shell command with the named flags removed. It includes any
// DENGINE_UP_ variables because they may have been set for this one command.
func (s suggester) commandWithout(omit ...string) string {
	var assignments string
	for _, variable := range os.Environ() {
		name, value, _ := strings.Cut(variable, "=")
		flag, ok := strings.CutPrefix(name, "DENGINE_UP_")
		if !ok {
			continue
		}
		if slices.Contains(omit, strings.ToLower(strings.ReplaceAll(flag, "_", "-"))) {
			value = "" // overrides the variable if it is exported
		}
		assignments += name + "=" + plan.QuoteShell(value) + " "
	}

	var args []string
	for i := 0; i < len(s.args); i++ {
		arg := s.args[i]
		name, _, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if !strings.HasPrefix(arg, "-") || !slices.Contains(omit, name) {
			args = append(args, arg)
		} else if !hasValue && name != "public" { // the only boolean flag that is ever omitted
			i++
		}
	}
	return assignments + s.commandLine(args)
}

// resumeCommand returns the user's shell command with the restore flags added.
func (s suggester) resumeCommand(last clusterdir.LastRun, restore []string) string {
	command := s.commandWithout()

	// The saved options may contain paths that are relative to the last run's working directory.
	workDir, _ := os.Getwd()
	if _, err := os.Stat(last.WorkDir); err == nil && workDir != last.WorkDir {
		if strings.Contains(s.program, "/") {
			s.program, _ = filepath.Abs(s.program)
		}
		dataDir, _ := filepath.Abs(s.cluster.dataDir)
		command = fmt.Sprintf("cd %s && %s --data-dir %s",
			plan.QuoteShell(last.WorkDir), s.commandWithout("data-dir"), plan.QuoteShell(dataDir))
	}

	command += " " + plan.QuoteShell(restore...)
	if strings.Contains(command, redacted) {
		command += "\nFill in each " + redacted + " first; those words were not saved because they could be secrets."
	}
	return command
}

// startCommand returns a shell command that starts the selected cluster.
func (s suggester) startCommand() string {
	s.args = s.cluster.flags()
	last := clusterdir.ReadLastRun(s.cluster.dataDir)
	if restore, _ := s.nodes.omittedFlags(last, s.args); s.cluster.dataDir != "" && len(restore) > 0 {
		return s.resumeCommand(last, restore)
	}
	return s.commandLine(s.args)
}

// explain adds advice to err if the command was interrupted or no cluster could be selected. In the
// latter case, it also lists the running clusters. Other errors are returned unchanged.
func (s suggester) explain(ctx context.Context, err error) error {
	switch {
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("interrupted; the command may still take effect; check with: %s status", s.command())
	case errors.Is(err, errAmbiguous):
		err = fmt.Errorf("%w; select one with the flag shown below", err)
	case errors.Is(err, errMismatch):
		err = fmt.Errorf("%s: %w; specify only one of them", s.cluster, err)
	case errors.Is(err, control.ErrNotRunning):
		err = fmt.Errorf("%w with %s; start one with: %s", err, s.cluster, s.startCommand())
	default:
		return err
	}
	return fmt.Errorf("%w%s", err, describeRunning(ctx))
}

// explainLocked suggests an alternative command if err means that another cluster is using the
// ports, data directory or socket symlink. The suggestion keeps --data-dir only if dirUsable is
// true.
func (s suggester) explainLocked(ctx context.Context, err error, o plan.Options, dirUsable bool) error {
	if !errors.Is(err, filelock.ErrLocked) {
		return err
	}

	other := "another one"
	var omit []string
	if !dirUsable {
		other = "a separate, temporary one"
		omit = append(omit, "data-dir")
	}
	if s.cluster.socket != "" && control.NewClient(s.cluster.socket).IsRunning() {
		omit = append(omit, "socket")
	}
	return fmt.Errorf("%w; stop the running cluster with the down command, or start %s:\n  %s%s",
		err, other, s.commandOnFreePorts(o, omit...), describeRunning(ctx))
}
