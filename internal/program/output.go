package program

import (
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"github.com/dengine/dengine/internal/files/durable"
)

// ExitApplied is the exit status of a command that failed but has, or may have, changed something.
// Status 1 would tell a script that it can safely run the command again.
const ExitApplied = 4

// ErrUnprinted is returned by [Output.Check]. The program must then exit with [ExitApplied].
var ErrUnprinted = errors.New("the change was applied, but its result could not be printed")

// Output is a program's standard output. It remembers errors, so that commands need not check what they
// print. It is safe for concurrent use.
type Output struct {
	w io.Writer

	mu            sync.Mutex
	used          bool
	reportsChange bool
	err           error // the first one
}

// NewOutput returns an Output that writes to w.
func NewOutput(w io.Writer) *Output { return &Output{w: w} }

// Write implements io.Writer.
func (o *Output) Write(p []byte) (int, error) {
	n, err := o.w.Write(p)

	o.mu.Lock()
	defer o.mu.Unlock()
	o.used = true
	if err != nil && o.err == nil {
		o.err = err
	}
	if err != nil {
		return n, writeError{err}
	}
	return n, nil
}

// A writeError lets Check recognise a command that only failed because of its output.
type writeError struct{ error }

func (e writeError) Unwrap() error { return e.error }

// File returns the underlying file, or nil if there is none. Use it only to inspect the file.
func (o *Output) File() *os.File {
	f, _ := o.w.(*os.File)
	return f
}

// MarkUsed declares that the command writes to the underlying file directly. It must then return any
// errors from those writes.
func (o *Output) MarkUsed() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.used = true
}

// MarkChange declares that the command changes something, and has done so if it succeeds or returns an
// error from Write. A broken pipe then no longer kills the process, which would hide the outcome.
func (o *Output) MarkChange() {
	IgnoreBrokenPipe()

	o.mu.Lock()
	defer o.mu.Unlock()
	o.reportsChange = true
}

// Check takes the error that a command returned, and returns the one that the program must report. A
// command that succeeded fails after all if its output could not be written or stored.
func (o *Output) Check(commandErr error) error {
	if commandErr != nil && !errors.As(commandErr, new(writeError)) {
		return commandErr
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	err := o.err
	if f := o.File(); f != nil && o.used && err == nil {
		err = durable.CheckClose(f)
	}

	if err != nil && o.reportsChange {
		return fmt.Errorf("%w: %w", ErrUnprinted, err)
	}
	return err
}
