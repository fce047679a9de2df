package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// detachedEnv is set in the environment of the background process started by startDetached.
	detachedEnv = "DENGINE_UP_DETACHED"
	// readyFD is the file descriptor that the background process uses to signal readiness.
	readyFD = 3
)

// errReported is returned when the background process fails to start and has already printed its
// own error.
var errReported = errors.New("dengine-up did not start")

// startDetached re-executes dengine-up in a new session and waits for the cluster to become ready.
// The child shares our stdout and stderr until then.
func (a *app) startDetached(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("start in the background: %w", err)
	}

	closeInheritedOnExec(a.config.Restore)
	ready, readyWriter, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("start in the background: %w", err)
	}
	defer ready.Close()

	ctx, cancel := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer cancel()

	cmd := exec.Command(self, a.args[1:]...)
	cmd.Args[0] = a.args[0] // used in the example commands that the child prints
	cmd.Env = append(os.Environ(), detachedEnv+"=1")
	if a.config.Restore == "-" {
		cmd.Stdin = os.Stdin
	}
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.ExtraFiles = []*os.File{readyWriter}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}

	err = cmd.Start()
	readyWriter.Close()
	if err != nil {
		return fmt.Errorf("start in the background: %w", err)
	}
	defer context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(syscall.SIGTERM) })()

	if n, _ := ready.Read(make([]byte, 1)); n == 1 {
		return nil
	}
	if err := cmd.Wait(); err != nil {
		return errReported
	}
	// The child exited cleanly, but a calling script must not carry on without a cluster.
	return errors.New("the cluster was stopped before it became ready")
}

// closeInheritedOnExec marks inherited file descriptors as close-on-exec. Otherwise, the calling
// script's locks and pipes would stay open for as long as the cluster runs. If keep is the path of
// a descriptor, such as /dev/fd/63 for <(zcat backup.gz), that descriptor is left alone.
func closeInheritedOnExec(keep string) {
	files, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		files, _ = os.ReadDir("/dev/fd") // macOS
	}

	for _, file := range files {
		fd, err := strconv.Atoi(file.Name())
		kept := strings.HasSuffix(keep, "/fd/"+file.Name())
		if err == nil && fd > syscall.Stderr && !kept {
			syscall.CloseOnExec(fd)
		}
	}
}

// detachFunc returns a function that redirects stdout and stderr to a file in logDir and then tells
// the parent that the cluster is ready. It returns nil if this process was not started by
// startDetached.
func detachFunc() func(logDir string) error {
	if os.Getenv(detachedEnv) == "" {
		return nil
	}
	os.Unsetenv(detachedEnv)
	syscall.CloseOnExec(readyFD)

	return func(logDir string) error {
		file, err := os.OpenFile(filepath.Join(logDir, "dengine-up.log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		if err != nil {
			return fmt.Errorf("open the event log: %w", err)
		}
		defer file.Close()

		for _, std := range []int{syscall.Stdout, syscall.Stderr} {
			if err := unix.Dup2(int(file.Fd()), std); err != nil {
				return fmt.Errorf("detach from the terminal: %w", err)
			}
		}

		ready := os.NewFile(readyFD, "ready")
		defer ready.Close()
		_, err = ready.Write([]byte{1})
		return err
	}
}
