package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/urfave/cli/v2"
)

// The delay before a failed command is run again doubles within these bounds.
const (
	minRerunDelay = time.Second
	maxRerunDelay = 30 * time.Second
)

// A handler runs the command of "kv watch --exec".
type handler struct {
	shell, script string
	env           []string
	input         func(map[string]client.Item) string
	stderr        io.Writer
}

func newHandler(c *cli.Context, input func(map[string]client.Item) string) (*handler, error) {
	h := &handler{script: c.String("exec"), env: os.Environ(), input: input, stderr: c.App.ErrWriter}
	if strings.TrimSpace(h.script) == "" {
		return nil, errors.New("--exec is empty; specify a shell command, or omit it to print the states")
	}

	var err error
	if h.shell, err = exec.LookPath("sh"); err != nil {
		return nil, fmt.Errorf("--exec needs a shell: %w", err)
	}

	// A kv command in the script must reach the same cluster.
	if c.IsSet("url") {
		h.env = append(h.env, "DENGINE_URL="+c.String("url"))
	}
	if dir := c.String("certs"); dir != "" {
		h.env = append(h.env, "DENGINE_CERTS="+absPath(dir))
	}
	return h, nil
}

// follow runs the command for the newest state whenever that has not been handled yet, until ctx is done.
func (h *handler) follow(ctx context.Context, live liveCopy) error {
	delay := minRerunDelay
	for {
		state := live.Snapshot()
		err := h.run(ctx, h.input(state.Items))
		if ctx.Err() != nil {
			return ctx.Err()
		}

		// The next state must include the command's own writes, or it would repeat work that it has done.
		if err == nil {
			delay = minRerunDelay
			select {
			case <-ctx.Done():
			case <-state.Changed:
			}
			for live.Sync(ctx) != nil && sleep(ctx, syncRetryDelay) {
			}
			continue
		}

		// A failed command is also retried during an outage, with the last known state.
		fmt.Fprintf(h.stderr, "the command failed (%v); retrying in %v or after the next change\n", err, delay)
		waitCtx, cancel := context.WithTimeout(ctx, delay)
		_ = live.Sync(waitCtx)
		select {
		case <-waitCtx.Done():
		case <-state.Changed:
		}
		cancel()
		delay = min(2*delay, maxRerunDelay)
	}
}

// run runs the command once, and stops it if ctx is done.
func (h *handler) run(ctx context.Context, input string) error {
	// With a pipe, the command would take the first part of a state for the whole if we were killed.
	stdin, err := newAnonymousFile()
	if err != nil {
		return fmt.Errorf("store its input: %w", err)
	}
	defer stdin.Close()
	if _, err := stdin.WriteAt([]byte(input), 0); err != nil {
		return fmt.Errorf("store its input: %w", err)
	}

	cmd := exec.CommandContext(ctx, h.shell, "-c", h.script)
	cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr = h.env, stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // so that a signal reaches the shell's children
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = killDelay
	return cmd.Run()
}
