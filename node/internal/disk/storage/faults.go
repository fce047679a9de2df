//go:build faults

package storage

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/dengine/dengine/node/internal/clock"
)

// Tests inject faults into a running node through a file in the node's data directory, with one fault
// per line. The file is only read by programs built with the tag faults. "slow" and "clock" are
// followed by a space and a duration.
const (
	FaultFile   = "fault"  // name of the file
	faultHang   = "hang"   // writes hang until the line is removed, and then succeed
	faultError  = "error"  // writes fail with EIO
	faultNoRoom = "enospc" // writes fail with ENOSPC
	faultSlow   = "slow"   // each write takes longer by the duration
	faultClock  = "clock"  // the wall clock is ahead by the duration; see package clock
)

const (
	faultPoll = 5 * time.Millisecond
	maxHang   = 60 * time.Second      // so that a node whose test was killed does not hang forever
	lateBy    = 60 * time.Millisecond // each write takes longer by this if losesWrites
)

// injectFault is called before each write to the log. It applies the faults in the data directory
// dir, and returns the error with which the write must fail.
func injectFault(dir string) error {
	path := filepath.Join(dir, FaultFile)
	end := time.Now().Add(maxHang)
	faults := readFaults(path)
	for faults[faultHang] != "" && time.Now().Before(end) {
		time.Sleep(faultPoll)
		faults = readFaults(path)
	}
	var ahead, slow time.Duration
	for name, d := range map[string]*time.Duration{faultClock: &ahead, faultSlow: &slow} {
		if _, arg, ok := strings.Cut(faults[name], " "); ok {
			var err error
			if *d, err = time.ParseDuration(arg); err != nil {
				return fmt.Errorf("%s: %w", path, err)
			}
		}
	}
	clock.Jump(ahead)
	switch {
	case faults[faultError] != "":
		return &os.PathError{Op: "write", Path: path, Err: syscall.EIO}
	case faults[faultNoRoom] != "":
		return &os.PathError{Op: "write", Path: path, Err: syscall.ENOSPC}
	}
	if losesWrites() {
		slow += lateBy
	}
	time.Sleep(slow)
	return nil
}

// readFaults returns the lines of the file of faults, by their first words.
func readFaults(path string) map[string]string {
	b, _ := os.ReadFile(path) // usually, the file does not exist
	out := map[string]string{}
	for line := range strings.Lines(string(b)) {
		line = strings.TrimSpace(line)
		name, _, _ := strings.Cut(line, " ")
		out[name] = line
	}
	return out
}

// losesWrites reports whether a test asks, through the environment, for a node that acknowledges
// entries before they are on disk. Killing such a node loses acknowledged writes, as a power
// failure would if the node did not call fsync. The test must detect that writes are lost.
func losesWrites() bool { return os.Getenv("DENGINE_FAULT_LATE_DISK") == "1" }
