package process

import (
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// State is a stage in a process's lifecycle.
type State string

const (
	StateStarting State = "starting" // has never been started
	StateRunning  State = "running"
	StatePaused   State = "paused" // suspended with SIGSTOP
	StateExited   State = "exited" // terminated with an exit code
	StateKilled   State = "killed" // terminated by a signal
)

// Status describes a process in the --json output.
type Status struct {
	Name    string     `json:"name"`
	State   State      `json:"state"`
	PID     int        `json:"pid,omitempty"`     // zero unless the process is running or paused
	Started time.Time  `json:"started,omitzero"`  // when the process was last started
	Ended   *time.Time `json:"ended,omitempty"`   // when the process exited; nil while it is running
	Exit    *Exit      `json:"exit,omitempty"`    // how the process exited; nil while it is running
	Log     string     `json:"log"`               // path of the log file
	Uptime  float64    `json:"uptime_s,omitzero"` // seconds since Started; zero if the process has exited

	Stopped bool `json:"-"` // a command has told it to stop, although it may still be running
}

// Describe returns the state and any exit status, for example "exited (code 1)".
func (s Status) Describe() string {
	if s.Exit != nil {
		return fmt.Sprintf("%s (%v)", s.State, s.Exit)
	}
	return string(s.State)
}

// Exit describes how a process exited.
type Exit struct {
	Code   int    `json:"code"`             // exit code, or -1 if terminated by a signal
	Signal string `json:"signal,omitempty"` // name of the terminating signal, such as "SIGKILL"
}

// String returns a short description such as "code 1" or "SIGKILL".
func (e Exit) String() string {
	if e.Signal != "" {
		return e.Signal
	}
	return fmt.Sprintf("code %d", e.Code)
}

func exitStatus(s *os.ProcessState) Exit {
	if s == nil { // cmd.Wait failed
		return Exit{Code: -1}
	}
	e := Exit{Code: s.ExitCode()}
	if ws, ok := s.Sys().(syscall.WaitStatus); ok && ws.Signaled() {
		e.Signal = unix.SignalName(ws.Signal())
	}
	return e
}

// Cause is the reason a process exited.
type Cause string

const (
	Unexpected Cause = ""     // exited on its own or was signalled by another program
	Killed     Cause = "kill" // killed by a command with SIGKILL
	Stopped    Cause = "stop" // stopped gracefully by a command
)

// A Result records when, how and why a process exited.
type Result struct {
	At    time.Time
	Exit  Exit
	Cause Cause
	Log   []string // last lines of output
}

// String describes what happened to the process, for example "exited (code 1)".
func (r Result) String() string {
	switch {
	case r.Cause == Killed && r.Exit.Signal != "":
		return "was killed"
	case r.Cause == Stopped && r.Exit == Exit{}:
		return "was stopped"
	case r.Cause == Stopped:
		return fmt.Sprintf("was stopped (%v)", r.Exit)
	case r.Exit.Signal != "":
		return fmt.Sprintf("died (%v)", r.Exit)
	}
	return fmt.Sprintf("exited (%v)", r.Exit)
}
