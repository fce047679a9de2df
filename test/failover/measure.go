// Package failover measures how long clients are interrupted when part of a cluster fails. It
// injects faults while sending reads and writes through a frontend at a fixed rate, and then
// verifies every key on every node. It relies on package harness to run the cluster, and is used by
// bench/failover and test/e2e. test/matrix uses its faults.
package failover

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
)

// The measurement window extends from leadTime before a fault is injected until SettleTime after it
// is healed.
const leadTime, SettleTime = 100 * time.Millisecond, 2 * time.Second

const (
	warmUpWrites    = 200 // minimum number of successful writes before the first fault
	burstWrites     = 24  // extra writes sent just before a fault, so that some are in flight
	responseTimeout = 2 * time.Minute
)

// LoadProfile returns a load with the given numbers of writes and reads per second. Each client
// sends one request per second, so stalls shorter than that do not affect the rate. Nor do they make
// the clients open connections, whose handshakes would lengthen the stall.
func LoadProfile(writes, reads int) loadgen.Profile {
	return loadgen.Profile{Writers: writes, Readers: reads, Rate: writes + reads, Spread: writes + reads}
}

// Setup describes a measurement.
type Setup struct {
	Fault    Fault
	Frontend Frontend
	Attempts int
	Load     loadgen.Profile
	Settle   time.Duration // how long to keep measuring after Heal; use SettleTime for comparable results
	Root     string        // repository root; only needed for third-party frontends

	// FlushDisk flushes dirty pages, such as freshly built binaries, before measuring. Otherwise
	// the kernel would write them back mid-run, delaying every fsync by 200 ms or more.
	FlushDisk bool
}

// An attempt holds the results of injecting a fault once.
type attempt struct {
	stall    time.Duration // longest time without a successful write in the window
	sync     time.Duration // slowest diskProbe sync during the stall
	recovery time.Duration // time from calling Heal until the cluster has fully recovered
}

// Measure starts a cluster under load, injects the fault s.Attempts times, and verifies every key
// on every node. It only fails t if it cannot complete the measurement. Checking the results
// against limits is up to the caller.
func Measure(t harness.T, s Setup) Row {
	t.Helper()
	var l *loadgen.Load
	// Register this first so that it runs after the processes have exited and doesn't block waiting
	// for responses.
	t.Cleanup(func() {
		if l != nil {
			l.StopClients()
		}
	})

	sys, tgt := startSystem(t, s)
	WaitForFrontend(t, tgt.addr, tgt.tls)
	if s.FlushDisk {
		syscall.Sync()
	}

	disk := startDiskProbe(t, tgt.dir)
	wake := make(chan struct{})
	s.Load.Wake = wake
	s.Load.Service = tgt.service
	l = loadgen.Start(tgt.addr, tgt.tls, s.Load)
	settled := time.After(s.Settle)                       // a new leader is suspected later than an established one
	WaitForWrites(t, l, max(warmUpWrites, s.Load.Spread)) // by then, all connections are open
	<-settled

	var attempts []attempt
	cpu := procstat.ReadMachineTime()
	for i := range s.Attempts {
		a := runAttempt(t, l, wake, sys, disk, s.Fault, s.Settle)
		attempts = append(attempts, a)
		t.Logf("attempt %d of %d: stall %v (longest fdatasync in it %v), recovery %v", i+1, s.Attempts,
			a.stall.Round(time.Millisecond), a.sync.Round(time.Millisecond), a.recovery.Round(time.Millisecond))
	}
	stolen := procstat.ReadMachineTime().StolenSince(cpu)

	l.StopClients()
	row := newRow(s, attempts, l.Total(), sys.check(l))
	row.Stolen = math.Round(10*stolen) / 10
	return row
}

// WaitForFrontend waits until a number of consecutive writes have succeeded. A proxy can take a
// while to find the leader, and errors during that time should not count against it.
func WaitForFrontend(t harness.T, addr string, tlsConfig *tls.Config) {
	t.Helper()
	const wantStreak = 50
	c := &noretry.Client{Addr: addr, TLS: tlsConfig, Timeout: responseTimeout}
	defer c.Close()

	streak := 0
	harness.Eventually(t, "writes through "+addr, func() error {
		for ; streak < wantStreak; streak++ {
			if resp, err := c.Do(http.MethodPut, "/kv/warm-up", nil); noretry.Classify(resp, err) != noretry.Acked {
				streak = 0
				return fmt.Errorf("%s", noretry.Reason(resp, err))
			}
		}
		return nil
	})
}

// WaitForWrites waits until n more writes have succeeded.
func WaitForWrites(t harness.T, l *loadgen.Load, n int) {
	t.Helper()
	from := l.Total().Acked
	harness.Eventually(t, "writes to succeed", func() error {
		if now := l.Total(); now.Acked < from+n {
			return fmt.Errorf("%d of %d writes succeeded; failures so far: %v", now.Acked-from, n, now.Reasons)
		}
		return nil
	})
}

// CheckNodes waits for the running nodes to converge and verifies their data against the responses
// that l received. It returns at most one violation per key. The load must be stopped first.
func CheckNodes(l *loadgen.Load, c *harness.Cluster) (violations []loadgen.Violation) {
	c.T.Helper()
	c.WaitConverged()
	for _, p := range c.Nodes {
		if p.Running() {
			violations = appendViolations(c.T, violations, l, c.Items(p, loadgen.KeyPrefix))
		}
	}
	return violations
}

// appendViolations verifies one member's items against the responses that l received. It appends
// any new violations, skipping keys that are already listed.
func appendViolations(t harness.T, violations []loadgen.Violation, l *loadgen.Load, items map[string]harness.Item) []loadgen.Violation {
	t.Helper()
	found, err := l.Check(func(key string) (string, uint64, error) { return items[key].Value, uint64(items[key].Writes), nil })
	if err != nil {
		t.Fatal(err)
	}

	for _, v := range found {
		if !slices.ContainsFunc(violations, func(f loadgen.Violation) bool { return f.Key == v.Key }) {
			violations = append(violations, v)
		}
	}
	return violations
}

// runAttempt injects and heals the fault once.
func runAttempt(
	t harness.T, l *loadgen.Load, wake chan<- struct{}, sys system, disk *diskProbe, f Fault, settle time.Duration,
) (a attempt) {
	inject, heal := sys.prepare(f)
	l.Sample() // start a new measurement window
	time.Sleep(leadTime)
	burst(wake)
	inject()
	time.Sleep(f.Duration)

	start := time.Now()
	heal()
	a.recovery = time.Since(start)
	time.Sleep(settle)

	window := l.Sample()
	a.stall = window.Stall
	a.sync = disk.longest(span{window.StallStart, window.StallStart.Add(window.Stall)})
	if before := start.Sub(window.StallStart); f.MeasureFromHeal && before > 0 {
		a.stall -= before
	}

	exceeded := f.Limit.Max > 0 && a.stall > f.Limit.Max
	if d, ok := sys.(*dengine); ok && exceeded && d.cluster.LB != nil {
		logStall(t, d.cluster, window.StallStart, a.stall)
	}
	return a
}

// burst wakes up to burstWrites idle writers, so that some writes are in flight during the fault.
func burst(wake chan<- struct{}) {
	for range burstWrites {
		select {
		case wake <- struct{}{}:
		default:
		}
	}
}

// logMargin is how much context logStall prints on either side of a stall.
const logMargin = 50 * time.Millisecond

// logStall prints the merged logs of all dengine processes from around the time of a stall.
func logStall(t harness.T, c *harness.Cluster, start time.Time, duration time.Duration) {
	var lines []logLine
	for _, p := range append(slices.Clone(c.Nodes), c.LB) {
		if p != nil {
			lines = append(lines, parseLog(p.Name, p.Log())...)
		}
	}

	const none = "No process logged anything, so there was no election. If fdatasync took as long, the disk has stalled."
	t.Logf("a stall of %v, and the logs around it (0 is its start):\n%s",
		duration.Round(time.Millisecond), cmp.Or(formatLogWindow(lines, start, start.Add(duration)), none))
}

// logLine is one line of a process's log.
type logLine struct {
	at   time.Time
	name string
	text string
}

// parseLog parses log lines that are either JSON or start with a timestamp and a tab. Other lines
// are skipped.
func parseLog(name, log string) []logLine {
	var lines []logLine
	for text := range strings.Lines(log) {
		var stamp struct{ TS time.Time }
		if json.Unmarshal([]byte(text), &stamp) != nil {
			first, _, _ := strings.Cut(text, "\t")
			stamp.TS, _ = time.Parse(time.RFC3339Nano, first) // zero on error
		}
		if !stamp.TS.IsZero() {
			lines = append(lines, logLine{stamp.TS, name, strings.TrimSpace(text)})
		}
	}
	return lines
}

// formatLogWindow formats the lines logged within logMargin of [from, to], with timestamps relative
// to the start.
func formatLogWindow(lines []logLine, from, to time.Time) string {
	slices.SortStableFunc(lines, func(a, b logLine) int { return a.at.Compare(b.at) })
	var out strings.Builder
	for _, l := range lines {
		if l.at.After(from.Add(-logMargin)) && l.at.Before(to.Add(logMargin)) {
			fmt.Fprintf(&out, "%+8.1f ms %s %s\n", l.at.Sub(from).Seconds()*1000, l.name, l.text)
		}
	}
	return out.String()
}
