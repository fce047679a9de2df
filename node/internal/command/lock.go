package command

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
)

// lockCommand returns the command that runs another command under a lock.
func lockCommand(stdout, stderr io.Writer) *cli.Command {
	return &cli.Command{
		Name: "lock", ArgsUsage: "NAME -- COMMAND …", HideHelpCommand: true,
		Usage: "run a command while no other client holds the lock NAME, which is the key locks/NAME",
		Description: "The command finds the ETag of the lock in DENGINE_LOCK_TOKEN and --url in DENGINE_URL. It cannot read from a terminal.\n" +
			"If the lock is lost, the command gets SIGTERM, and SIGKILL before the TTL ends.\n" +
			"The exit status is that of the command, 75 if another client holds the lock, or 76 if the lock was lost.",
		Flags: clientFlags(
			&cli.DurationFlag{Name: "ttl", Usage: "the lock of a holder that has died expires after this duration", Value: 10 * time.Second},
			&cli.DurationFlag{Name: "wait", Usage: "how long to wait if another client holds the lock"},
		),
		Action: func(c *cli.Context) error {
			args := c.Args().Slice()
			if len(args) < 3 || args[1] != "--" {
				return errors.New("usage: dengine-node lock NAME -- COMMAND …")
			}
			cl, err := newClient(c)
			if err != nil {
				return err
			}
			l := &lock{client: cl, key: "locks/" + args[0], ttl: c.Duration("ttl")}
			// A server that hangs must leave time to renew the lock at another one.
			cl.attemptTimeout = min(cl.attemptTimeout, max(l.ttl, time.Second)/4)
			if err := l.acquire(c.Context, c.Duration("wait")); err != nil {
				return err
			}
			cmd := exec.Command(args[2], args[3:]...)
			cmd.Env = append(os.Environ(), "DENGINE_LOCK_TOKEN="+strings.Trim(l.etag, `"`), "DENGINE_URL="+c.String("url"))
			cmd.Stdout = stdout
			cmd.Stderr = stderr
			if !isTerminal(os.Stdin) { // a terminal would stop the command's process group at a read
				cmd.Stdin = os.Stdin
			}
			defer l.release()
			return l.run(c.Context, cmd)
		},
	}
}

// lock is a key with a TTL, which one client at a time can create.
type lock struct {
	client *client
	key    string
	ttl    time.Duration
	etag   string
	// renewed is when the last request that took or renewed the lock was first sent. The TTL counts
	// from there, because a retry may get the response to an earlier copy.
	renewed time.Time
}

// timeAtPercent returns the time at which this percentage of the TTL has passed.
func (l *lock) timeAtPercent(percent time.Duration) time.Time {
	return l.renewed.Add(l.ttl / 100 * percent)
}

// The percentages of the TTL after which a holder renews the lock, or ends its command.
const (
	renewAt     = 33
	terminateAt = 80
	killAt      = 95
)

// acquire returns once this process holds the lock, or another client has held it for all of wait.
func (l *lock) acquire(ctx context.Context, wait time.Duration) error {
	host, _ := os.Hostname()
	put := request{
		method: http.MethodPut, path: keyPath(l.key) + "ttl=" + l.ttl.String(), ifNoneMatch: "*",
		body: fmt.Sprintf("process %d on %s", os.Getpid(), host),
	}
	deadline := time.Now().Add(wait)
	for {
		l.renewed = time.Now()
		resp, err := l.client.do(ctx, put)
		l.etag = resp.etag
		if err == nil && time.Now().After(l.timeAtPercent(renewAt)) {
			// Retries have used up time that the command needs, or even the whole TTL.
			inTime, cancel := context.WithTimeout(ctx, l.ttl/2)
			defer cancel()
			return l.renew(inTime)
		}
		if resp.status != http.StatusPreconditionFailed {
			return err
		}
		left := time.Until(deadline).Truncate(time.Millisecond)
		if left <= 0 {
			return exitError{exitLockHeld, fmt.Sprintf("another client holds %s: --wait sets how long to wait for it", l.key)}
		}
		resp, err = l.client.do(ctx, request{method: http.MethodGet, path: keyPath(l.key) + "raw", ifNoneMatch: resp.etag, wait: min(left, maxWait)})
		if err != nil && !resp.isMissingKey() {
			return err
		}
	}
}

// renew restarts the TTL, if this process still holds the lock.
func (l *lock) renew(ctx context.Context) error {
	key := base64.StdEncoding.EncodeToString([]byte(l.key))
	txn := fmt.Sprintf(`{"if":[{"key_base64":%q,"etag":%q}],"then":[{"touch_base64":%[1]q,"ttl":"%[3]v"}]}`, key, l.etag, l.ttl)
	sent := time.Now()
	resp, err := l.client.do(ctx, request{method: http.MethodPost, path: "/kv/txn?", body: txn})
	if resp.status == http.StatusPreconditionFailed {
		return fmt.Errorf("%s has expired, or another client has changed it", l.key)
	}
	if err == nil {
		l.renewed = sent
	}
	return err
}

// keepAlive renews the lock until ctx ends, or until it fails to do so in time. It returns the reason.
func (l *lock) keepAlive(ctx context.Context) error {
	l.client.retryTimeout = l.ttl
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Until(l.timeAtPercent(renewAt))):
		}
		inTime, cancel := context.WithDeadline(ctx, l.timeAtPercent(terminateAt))
		err := l.renew(inTime)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) {
			return fmt.Errorf("%s was not renewed in time", l.key)
		}
		if err != nil {
			return err
		}
	}
}

// release deletes the lock, if this process still holds it. If that fails, the lock expires.
func (l *lock) release() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*l.client.attemptTimeout)
	defer cancel()
	_, _ = l.client.do(ctx, request{method: http.MethodDelete, path: keyPath(l.key), ifMatch: l.etag})
}

// run runs cmd in a process group of its own while it keeps the lock. No process of the group
// outlives run. When ctx ends, the group gets SIGTERM, and the lock is kept until cmd has ended.
func (l *lock) run(ctx context.Context, cmd *exec.Cmd) error {
	// Ctrl-Z would stop the renewals, but not the command.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTSTP)

	// The guard leads the group, and kills it when its input ends: also if this process is killed.
	guard := exec.Command("sh", "-c", "trap '' HUP INT TERM; read line; kill -s KILL 0")
	guard.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if _, err := guard.StdinPipe(); err != nil {
		return err
	}
	if err := guard.Start(); err != nil {
		return err
	}
	group := guard.Process.Pid
	send := func(s syscall.Signal) { _ = syscall.Kill(-group, s) }
	defer func() {
		send(syscall.SIGKILL)
		_ = guard.Wait()
	}()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: group}
	if err := cmd.Start(); err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { send(syscall.SIGTERM) })
	defer stop()

	running, ended := context.WithCancel(context.Background())
	go func() {
		_ = cmd.Wait() // ProcessState has the result
		ended()
	}()
	err := l.keepAlive(running)
	if running.Err() == nil {
		send(syscall.SIGTERM)
		kill := time.AfterFunc(time.Until(l.timeAtPercent(killAt)), func() { send(syscall.SIGKILL) })
		defer kill.Stop()
		<-running.Done()
		return exitError{exitLockLost, "the lock was lost, and the command was ended: " + err.Error()}
	}
	status := cmd.ProcessState.Sys().(syscall.WaitStatus)
	if status.Signaled() {
		return exitError{status: 128 + int(status.Signal())} // as in a shell
	}
	return exitError{status: status.ExitStatus()}
}
