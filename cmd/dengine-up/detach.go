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
	// detachedEnv tells a dengine-up that startDetached has started it, and that it is to continue
	// in the background.
	detachedEnv = "DENGINE_UP_DETACHED"
	// readyFile is the file descriptor on which that dengine-up reports that it is ready.
	readyFile = 3
)

// errReported means that the failed start has already written its error to the terminal.
var errReported = errors.New("dengine-up did not start")

// startDetached starts this program again in a session of its own, and returns when the cluster is
// ready. Until then, the new process writes to this terminal.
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
	cmd.Args[0] = a.args[0] // for the commands that the new process shows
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
	return errors.New("the cluster was stopped before it became ready") // an error, so that a script does not continue
}

// closeInheritedOnExec keeps the descriptors that this process has inherited from the programs that
// it starts. Otherwise, a lock or a pipe of the calling script would stay open until the cluster
// stops. The exception is the descriptor that keep names, such as /dev/fd/63 for <(zcat backup.gz).
func closeInheritedOnExec(keep string) {
	files, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		files, _ = os.ReadDir("/dev/fd") // macOS
	}
	for _, file := range files {
		fd, err := strconv.Atoi(file.Name())
		isKept := strings.HasSuffix(keep, "/fd/"+file.Name())
		if err == nil && fd > syscall.Stderr && !isKept {
			syscall.CloseOnExec(fd)
		}
	}
}

// detachFunc returns nil unless startDetached has started this process. The function that it
// returns replaces stdout and stderr by a log file in the directory logs, and reports that the
// cluster is ready.
func detachFunc() func(logs string) error {
	if os.Getenv(detachedEnv) == "" {
		return nil
	}
	os.Unsetenv(detachedEnv)
	syscall.CloseOnExec(readyFile)
	return func(logs string) error {
		file, err := os.OpenFile(filepath.Join(logs, "dengine-up.log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		if err != nil {
			return fmt.Errorf("open the event log: %w", err)
		}
		defer file.Close()
		for _, std := range []int{syscall.Stdout, syscall.Stderr} {
			if err := unix.Dup2(int(file.Fd()), std); err != nil {
				return fmt.Errorf("detach from the terminal: %w", err)
			}
		}
		ready := os.NewFile(readyFile, "ready")
		defer ready.Close()
		_, err = ready.Write([]byte{1})
		return err
	}
}
