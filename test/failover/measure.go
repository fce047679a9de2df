// Package failover measures the interruptions that clients of a cluster see when a part of it fails. A load writes and
// reads through a front at a fixed rate while faults are caused. Afterwards, every key is compared on every node.
// Package harness runs the cluster. bench/failover and test/e2e call this package.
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

	"github.com/dengine/dengine/internal/load"
	"github.com/dengine/dengine/internal/load/noretry"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/meter"
)

// The measured window starts lead before a fault, and ends Settle after it is removed.
const lead, Settle = 100 * time.Millisecond, 2 * time.Second

const (
	warmUp        = 200 // least number of successful writes before the first fault
	burst         = 24  // additional writes at the moment of a fault, so that some are in flight
	answerTimeout = 2 * time.Minute
)

// Clients returns a load with these numbers of writes and reads per second. Each client sends one request per second: the rate
// stays the same during stalls of less than a second.
func Clients(writes, reads int) load.Profile {
	return load.Profile{Writers: writes, Readers: reads, Rate: writes + reads}
}

// Setup describes a measurement.
type Setup struct {
	Fault    Fault
	Front    Front
	Attempts int
	Load     load.Profile
	Settle   time.Duration // time from the end of the fault to the end of the window; use Settle if results are compared
	Root     string        // directory of the repository; only rivals need it
	// FlushesDisk first writes all that the kernel has cached, such as the programs that were just
	// built. The kernel would do so during the measurement, and delay every fsync by 200 ms or more.
	FlushesDisk bool
}

// attempt has the measurements of one fault.
type attempt struct {
	stall time.Duration // longest time without a successful write in the window
	sync  time.Duration // longest fdatasync of the diskProbe during the stall
	back  time.Duration // time from the start of Heal until the cluster is complete
}

// Measure starts a cluster and a load, causes the fault s.Attempts times, and checks every key on every node. It fails
// t only if the measurement is impossible. The caller compares the results with limits.
func Measure(t harness.T, s Setup) Row {
	t.Helper()
	var l *load.Load
	t.Cleanup(func() { // after the processes have ended, so that it does not wait for responses
		if l != nil {
			l.End()
		}
	})
	sys, to := startSystem(t, s)
	AwaitFront(t, to.addr, to.tls)
	if s.FlushesDisk {
		syscall.Sync()
	}
	disk := startDiskProbe(t, to.dir)
	s.Load.Service = to.service
	l = load.Start(to.addr, to.tls, s.Load)
	AwaitWrites(t, l, max(warmUp, s.Load.Writers)) // readers need a key of each writer

	var attempts []attempt
	cpu := meter.ReadMachineTime()
	for i := range s.Attempts {
		a := attemptOne(t, l, sys, disk, s.Fault, s.Settle)
		attempts = append(attempts, a)
		t.Logf("attempt %d of %d: stall %v (longest fdatasync in it %v), recovery %v", i+1, s.Attempts,
			a.stall.Round(time.Millisecond), a.sync.Round(time.Millisecond), a.back.Round(time.Millisecond))
	}
	stolen := meter.ReadMachineTime().StolenSince(cpu)
	l.End()
	row := newRow(s, attempts, l.Total(), sys.check(l))
	row.Stolen = math.Round(10*stolen) / 10
	return row
}

// AwaitFront waits until many writes in a row succeed: a proxy may need some time to find the leader, and the errors
// until then should not count.
func AwaitFront(t harness.T, addr string, encryption *tls.Config) {
	t.Helper()
	const inARow = 50
	c := &noretry.Client{Addr: addr, TLS: encryption, Timeout: answerTimeout}
	defer c.Close()
	good := 0
	harness.Eventually(t, "writes through "+addr, func() error {
		for ; good < inARow; good++ {
			if a, err := c.Do(http.MethodPut, "/kv/warm-up", nil); noretry.OutcomeOf(a, err) != noretry.Acked {
				good = 0
				return fmt.Errorf("%s", noretry.Reason(a, err))
			}
		}
		return nil
	})
}

// AwaitWrites waits until n more writes have succeeded.
func AwaitWrites(t harness.T, l *load.Load, n int) {
	t.Helper()
	from := l.Total().Acked
	harness.Eventually(t, "writes to succeed", func() error {
		if now := l.Total(); now.Acked < from+n {
			return fmt.Errorf("%d of %d; failures so far: %v", now.Acked-from, n, now.Reasons)
		}
		return nil
	})
}

// CheckNodes waits until all running nodes have the same data, and compares the data of each node with the responses. The load must
// have ended. The result has at most one violation for each key.
func CheckNodes(l *load.Load, c *harness.Cluster) (found []load.Violation) {
	c.T.Helper()
	c.WaitSame()
	for _, p := range c.Nodes {
		if p.Running() {
			found = appendViolations(c.T, found, l, c.Items(p, load.KeyPrefix))
		}
	}
	return found
}

// appendViolations compares the keys of one member with the responses, and appends the violations of keys that found lacks.
func appendViolations(t harness.T, found []load.Violation, l *load.Load, items map[string]harness.Item) []load.Violation {
	t.Helper()
	wrong, err := l.Check(func(key string) (string, uint64, error) { return items[key].Value, uint64(items[key].Writes), nil })
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range wrong {
		if !slices.ContainsFunc(found, func(f load.Violation) bool { return f.Key == v.Key }) {
			found = append(found, v)
		}
	}
	return found
}

// attemptOne causes the fault once.
func attemptOne(t harness.T, l *load.Load, sys system, disk *diskProbe, f Fault, settle time.Duration) (a attempt) {
	strike, heal := sys.prepare(f)
	l.Second() // begins the window
	time.Sleep(lead)
	l.Burst(burst)
	strike()
	time.Sleep(f.Lasts)
	start := time.Now()
	heal()
	a.back = time.Since(start)
	time.Sleep(settle)
	found := l.Second()
	a.stall = found.Stall
	a.sync = disk.longest(span{found.Stalled, found.Stalled.Add(found.Stall)})
	if before := start.Sub(found.Stalled); f.FromHeal && before > 0 {
		a.stall -= before
	}
	isOver := f.Limit.Max > 0 && a.stall > f.Limit.Max
	if d, ok := sys.(*dengine); ok && isOver && d.cluster.LB != nil {
		explain(t, d.cluster, found.Stalled, a.stall)
	}
	return a
}

// around is the time before and after a stall for which explain prints the logs.
const around = 50 * time.Millisecond

// explain prints what all processes of dengine logged around a stall that exceeds its limit, sorted by time.
func explain(t harness.T, c *harness.Cluster, begin time.Time, length time.Duration) {
	var lines []logLine
	for _, p := range append(slices.Clone(c.Nodes), c.LB) {
		if p != nil {
			lines = append(lines, readLog(p.Name, p.Log())...)
		}
	}
	const none = "No process logged anything, so there was no election. If fdatasync took as long, the disk has stalled."
	t.Logf("a stall of %v, and the logs around it (0 is its start):\n%s",
		length.Round(time.Millisecond), cmp.Or(window(lines, begin, begin.Add(length)), none))
}

// logLine is one line of a process's log.
type logLine struct {
	at   time.Time
	name string
	text string
}

// readLog parses a log whose lines are JSON, or begin with their time and a tab. It skips other lines.
func readLog(name, log string) []logLine {
	var lines []logLine
	for text := range strings.Lines(log) {
		var stamp struct{ TS time.Time }
		if json.Unmarshal([]byte(text), &stamp) != nil {
			first, _, _ := strings.Cut(text, "\t")
			stamp.TS, _ = time.Parse(time.RFC3339Nano, first) // zero if it is not a time
		}
		if !stamp.TS.IsZero() {
			lines = append(lines, logLine{stamp.TS, name, strings.TrimSpace(text)})
		}
	}
	return lines
}

// window returns the lines around [from, to], each with its time relative to from.
func window(lines []logLine, from, to time.Time) string {
	slices.SortStableFunc(lines, func(a, b logLine) int { return a.at.Compare(b.at) })
	var out strings.Builder
	for _, l := range lines {
		if l.at.After(from.Add(-around)) && l.at.Before(to.Add(around)) {
			fmt.Fprintf(&out, "%+8.1f ms %s %s\n", l.at.Sub(from).Seconds()*1000, l.name, l.text)
		}
	}
	return out.String()
}
