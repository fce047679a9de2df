package process

import (
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// State is the state of a process.
type State string

const (
	StateStarting State = "starting" // not started for the first time yet
	StateRunning  State = "running"
	StatePaused   State = "paused" // by SIGSTOP
	StateExited   State = "exited" // with an exit code
	StateKilled   State = "killed" // by a signal
)

// Status is the status of a process, as --json prints it.
type Status struct {
	Name    string     `json:"name"`
	State   State      `json:"state"`
	PID     int        `json:"pid,omitempty"`     // 0 unless the process is running or paused
	Started time.Time  `json:"started,omitzero"`  // of the current or last run
	Ended   *time.Time `json:"ended,omitempty"`   // of the last run, if it has ended
	Exit    *Exit      `json:"exit,omitempty"`    // of the last run, if it has ended
	Log     string     `json:"log"`               // path of the log file
	Uptime  float64    `json:"uptime_s,omitzero"` // seconds since Started; 0 if the process has exited
}

// Describe returns the state with the reason of the end: "exited (code 1)".
func (s Status) Describe() string {
	if s.Exit != nil {
		return fmt.Sprintf("%s (%v)", s.State, s.Exit)
	}
	return string(s.State)
}

// Exit says how a process exited.
type Exit struct {
	Code   int    `json:"code"`             // exit code; -1 if a signal ended the process
	Signal string `json:"signal,omitempty"` // name of that signal: "SIGKILL"
}

// String returns "code 1" or "SIGKILL".
func (e Exit) String() string {
	if e.Signal != "" {
		return e.Signal
	}
	return fmt.Sprintf("code %d", e.Code)
}

func exitOf(s *os.ProcessState) Exit {
	if s == nil { // Wait has failed
		return Exit{Code: -1}
	}
	e := Exit{Code: s.ExitCode()}
	if ws, ok := s.Sys().(syscall.WaitStatus); ok && ws.Signaled() {
		e.Signal = unix.SignalName(ws.Signal())
	}
	return e
}

// Cause says why a process exited.
type Cause string

const (
	ByItself Cause = ""     // no command ended the process; another program may have sent a signal
	Killed   Cause = "kill" // a command ended the process with SIGKILL
	Stopped  Cause = "stop" // a command stopped the process gracefully
)

// End is the end of a run.
type End struct {
	At    time.Time
	Exit  Exit
	Cause Cause
	Log   []string // its last lines
}

// String returns what happened to the process: "exited (code 1)".
func (e End) String() string {
	switch {
	case e.Cause == Killed && e.Exit.Signal != "":
		return "was killed"
	case e.Cause == Stopped && e.Exit == Exit{}:
		return "was stopped"
	case e.Cause == Stopped:
		return fmt.Sprintf("was stopped (%v)", e.Exit)
	case e.Exit.Signal != "":
		return fmt.Sprintf("died (%v)", e.Exit)
	}
	return fmt.Sprintf("exited (%v)", e.Exit)
}
