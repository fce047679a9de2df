package procgroup

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
)

// guardName is the guard's name in the process table, by which an outer lock recognises it.
const guardName = "dengine-guard"

// Guard is the main function of the process that Start starts. It runs the command that args
// describes, and returns when the job has ended. It kills the job if its own parent dies.
func Guard(args []string) error {
	errUsage := errors.New("only the lock command should start the guard")
	if len(args) < 4 {
		return errUsage
	}
	requestFD, requestErr := strconv.Atoi(args[0])
	reportFD, reportErr := strconv.Atoi(args[1])
	if requestErr != nil || reportErr != nil {
		return errUsage
	}

	syscall.CloseOnExec(requestFD)
	syscall.CloseOnExec(reportFD)
	requests := readRequests(os.NewFile(uintptr(requestFD), "requests"))
	reports := json.NewEncoder(os.NewFile(uintptr(reportFD), "reports"))
	send := func(r report) { _ = reports.Encode(r) } // if our parent is dead, requests is closed too

	forwardSignals(os.Getppid())
	adoptOrphans()
	setProcessName(guardName)

	// Pin the thread, because Linux delivers Pdeathsig when the thread that started the child exits.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	path := args[2]
	pid, pgid, err := startCommand(path, args[3:])
	if err != nil {
		send(report{StartError: fmt.Sprintf("%s: %v", path, err)})
		return nil
	}

	job := newTree(os.Getpid(), pgid)
	job.command = pid
	job.state.Group = pgid
	send(job.state)
	job.supervise(requests, send)
	return nil
}

// readRequests returns a channel that receives a value for each request to terminate the job, and is
// closed when the job must be killed.
func readRequests(pipe *os.File) <-chan struct{} {
	requests := make(chan struct{})
	go func() { // runs until the process exits
		defer close(requests)
		for {
			if _, err := pipe.Read(make([]byte, 1)); err != nil {
				return
			}
			requests <- struct{}{}
		}
	}()
	return requests
}

// forwardSignals passes on the signals that would otherwise end this process, because the command takes
// it for the lock command, as in "kill $PPID".
func forwardSignals(parent int) {
	signals := make(chan os.Signal, 1)
	for _, sig := range []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM} {
		if !signal.Ignored(sig) { // under nohup, the command must inherit that
			signal.Notify(signals, sig)
		}
	}

	go func() { // runs until the process exits
		for sig := range signals {
			if os.Getppid() == parent {
				_ = syscall.Kill(parent, sig.(syscall.Signal))
			}
		}
	}()
}
