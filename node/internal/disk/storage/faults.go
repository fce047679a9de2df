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

// Tests inject faults into a running node by writing a file to its data directory, with one fault
// per line. The file is only read by binaries built with the "faults" tag. "slow" and "clock" take
// a duration argument, separated by a space.
const (
	FaultFile    = "fault"  // file name within the data directory
	faultHang    = "hang"   // writes block until the line is removed, then succeed
	faultError   = "error"  // writes fail with EIO
	faultNoSpace = "enospc" // fsyncs fail with ENOSPC
	faultSlow    = "slow"   // writes are delayed by the given duration
	faultClock   = "clock"  // the wall clock jumps ahead by the given duration; see package clock
)

const (
	faultPollInterval = 5 * time.Millisecond
	maxHang           = 60 * time.Second      // don't hang forever if the test is killed
	lateWriteDelay    = 60 * time.Millisecond // added to every write when losesWrites is true
)

// injectFault is called before every log write to apply the faults configured in dir. If it returns
// an error, the write fails with that error.
func injectFault(dir string) error {
	path := filepath.Join(dir, FaultFile)
	deadline := time.Now().Add(maxHang)
	faults := readFaults(path)
	for faults[faultHang] != "" && time.Now().Before(deadline) {
		time.Sleep(faultPollInterval)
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
	case faults[faultNoSpace] != "":
		return &os.PathError{Op: "sync", Path: path, Err: syscall.ENOSPC}
	}

	if losesWrites() {
		slow += lateWriteDelay
	}
	time.Sleep(slow)
	return nil
}

// readFaults returns the lines of the fault file, keyed by their first word.
func readFaults(path string) map[string]string {
	b, _ := os.ReadFile(path) // the file usually does not exist
	out := map[string]string{}
	for line := range strings.Lines(string(b)) {
		line = strings.TrimSpace(line)
		name, _, _ := strings.Cut(line, " ")
		out[name] = line
	}
	return out
}

// losesWrites reports whether a test has set the environment variable that makes the node
// acknowledge entries before they are on disk. Killing the node then loses acknowledged writes,
// just as a power failure would without fsync. The test uses this to confirm that it can detect
// lost writes.
func losesWrites() bool { return os.Getenv("DENGINE_FAULT_LATE_DISK") == "1" }
