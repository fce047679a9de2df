package failover

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
)

// An Overload describes a test that runs healthy clusters on an overloaded machine.
type Overload struct {
	Loops        int           // number of busy loops
	IdleDuration time.Duration // how long to measure the idle leader's CPU usage beforehand; zero to skip
	Duration     time.Duration // how long the busy loops run
	Pause        time.Duration // if non-zero, suspend each leader for this long every 10 s
	WriteRate    int           // writes per second to one of the two clusters; the other stays idle

	NodeArgs []string // additional flags for every node
}

// An OverloadResult holds the results for one cluster.
type OverloadResult struct {
	Cluster   string
	Elections uint64        // number of new terms
	Flaps     int           // times a leader lost its lease and failed /primary without stepping down
	NotReady  []string      // failed responses from the balancer's /readyz
	Causes    []string      // log lines about elections
	Stall     time.Duration // longest time without a successful write
	Writes    int
	Failed    int // includes both reads and writes

	// The CPU usage before the overload of the idle leader, and of one at ReferenceWriteRate. Only the idle cluster has these.
	Cores, ReferenceCores float64
}

// electionLogField appears in every log line that explains why an election started or a leader
// stepped down. Its value is how late the process's timers fired.
const electionLogField = `"late":`

// Measure runs two clusters alongside the busy loops, one idle and one receiving writes. The loops
// run in a separate session because Linux divides CPU time between sessions first, so loops in the
// same session would not starve the clusters.
func (o Overload) Measure(t harness.T) []OverloadResult {
	t.Helper()
	opts := harness.Options{NodeArgs: o.NodeArgs}
	idle, active := harness.Start(t, opts), harness.Start(t, opts)
	results := []OverloadResult{{Cluster: "idle"}, {Cluster: fmt.Sprintf("%d writes/s", o.WriteRate)}}

	if o.IdleDuration > 0 {
		results[0].Cores, results[0].ReferenceCores = o.measureIdleLeader(t, idle, active)
	}

	l := loadgen.Start(active.Frontend, nil, LoadProfile(o.WriteRate, 10))
	t.Cleanup(l.StopClients)
	WaitForWrites(t, l, warmUpWrites)

	clusters := []*harness.Cluster{idle, active}
	var terms []uint64
	for _, c := range clusters {
		terms = append(terms, highestTerm(c))
	}

	l.Sample() // start a new measurement window
	start := time.Now()
	stopLoops := o.startLoops(t)
	t.Logf("%d loops for %v", o.Loops, o.Duration)

	var watchers sync.WaitGroup
	for i, c := range clusters {
		watchers.Go(func() { results[i].NotReady = watchReadiness(c, start.Add(o.Duration)) })
	}
	o.pauseLeaders(clusters, start.Add(o.Duration))
	watchers.Wait()
	results[1].Stall = l.Sample().Stall
	stopLoops()

	for i, c := range clusters {
		results[i].Elections = highestTerm(c) - terms[i]
		results[i].Flaps = countFlaps(c, start)
		results[i].Causes = electionLogs(c, start)
	}
	l.StopClients()
	total := l.Total()
	results[1].Writes, results[1].Failed = total.Writes, total.Errors
	return results
}

// ReferenceWriteRate is the number of writes per second with which an idle leader is compared.
const ReferenceWriteRate = 100

// measureIdleLeader returns the CPU usage of both clusters' leaders over the same period, while only the second gets
// requests. Their ratio depends far less on the machine than either of them.
func (o Overload) measureIdleLeader(t harness.T, idle, active *harness.Cluster) (cores, referenceCores float64) {
	t.Helper()
	l := loadgen.Start(active.Frontend, nil, LoadProfile(ReferenceWriteRate, 10))
	defer l.StopClients()
	WaitForWrites(t, l, warmUpWrites)

	var reference procstat.Usage
	var referenceErr error
	meter := procstat.New(active.Leader().PID())
	usage, err := procstat.New(idle.Leader().PID()).Measure(func() {
		reference, referenceErr = meter.Measure(func() { time.Sleep(o.IdleDuration) })
	})
	if err := errors.Join(err, referenceErr); err != nil {
		t.Fatal(err)
	}
	return usage.Servers, reference.Servers
}

// watchReadiness polls the balancer's /readyz until the deadline and returns any failures.
func watchReadiness(c *harness.Cluster, deadline time.Time) (failures []string) {
	for tick := time.Tick(100 * time.Millisecond); time.Now().Before(deadline); <-tick {
		resp, err := c.Try(http.MethodGet, "http://"+c.Admin+healthcheck.PathReady, "")
		if err != nil {
			failures = append(failures, err.Error())
		} else if resp.Status != http.StatusOK {
			failures = append(failures, resp.Body)
		}
	}
	return failures
}

// pauseInterval is how often the leaders are suspended.
const pauseInterval = 10 * time.Second

// pauseLeaders blocks until the deadline, periodically suspending each cluster's current leader for
// o.Pause.
func (o Overload) pauseLeaders(clusters []*harness.Cluster, deadline time.Time) {
	for next := time.Now(); o.Pause > 0 && next.Add(pauseInterval).Before(deadline); next = next.Add(pauseInterval) {
		time.Sleep(time.Until(next))
		for _, c := range clusters {
			leader := c.Leader()
			leader.Signal(syscall.SIGSTOP)
			time.Sleep(o.Pause)
			leader.Signal(syscall.SIGCONT)
		}
	}
	time.Sleep(time.Until(deadline))
}

// countFlaps returns how many times a node stopped being primary while remaining the leader,
// according to the logs after the given time.
func countFlaps(c *harness.Cluster, since time.Time) (count int) {
	for _, p := range c.Nodes {
		wasPrimary := false
		for _, l := range parseLog(p.Name, p.Log()) {
			if !strings.Contains(l.text, "role changed") {
				continue
			}

			fields := strings.ReplaceAll(l.text, " ", "") // the log formats differ in their use of spaces
			isPrimary := strings.Contains(fields, `"primary":true`)
			if wasPrimary && !isPrimary && strings.Contains(fields, `"role":"leader"`) && l.at.After(since) {
				count++
			}
			wasPrimary = isPrimary
		}
	}
	return count
}

// highestTerm returns the highest term reported by any node.
func highestTerm(c *harness.Cluster) (latest uint64) {
	c.T.Helper()
	c.WaitReady()
	for _, p := range c.Nodes {
		r, err := c.Role(p)
		if err != nil {
			c.T.Fatal(err)
		}
		latest = max(latest, r.Term)
	}
	return latest
}

// electionLogs returns the election-related lines logged after the given time, in chronological
// order.
func electionLogs(c *harness.Cluster, since time.Time) (out []string) {
	var lines []logLine
	for _, p := range c.Nodes {
		lines = append(lines, parseLog(p.Name, p.Log())...)
	}
	slices.SortStableFunc(lines, func(a, o logLine) int { return a.at.Compare(o.at) })

	for _, l := range lines {
		if l.at.After(since) && strings.Contains(l.text, electionLogField) {
			out = append(out, l.text)
		}
	}
	return out
}

// spinFlag tells MaybeSpin to run the busy loops.
const spinFlag = "--spin="

// startLoops re-executes this program to run the busy loops.
func (o Overload) startLoops(t harness.T) (stop func()) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command(self, spinFlag+strconv.Itoa(o.Loops))
	cmd.Env = append(os.Environ(), "GODEBUG=asyncpreemptoff=1") // the runtime must not preempt the loops
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input, err := cmd.StdinPipe() // the child exits when this pipe closes, even if we are killed
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	stop = sync.OnceFunc(func() {
		input.Close()
		_ = cmd.Wait() // the exit status doesn't matter
	})
	t.Cleanup(stop)
	return stop
}

// MaybeSpin runs the busy loops if args requests them, in which case it never returns. Programs
// that use Overload.Measure must call it at start-up.
func MaybeSpin(args []string) {
	if len(args) != 1 || !strings.HasPrefix(args[0], spinFlag) {
		return
	}
	n, err := strconv.Atoi(strings.TrimPrefix(args[0], spinFlag))
	if err != nil {
		panic(err)
	}

	debug.SetGCPercent(-1) // a GC cycle would block waiting for the loops
	runtime.GOMAXPROCS(n + 1)
	for range n {
		go func() {
			for i := 0; i >= 0; i++ { // effectively infinite
			}
		}()
	}

	_, _ = io.Copy(io.Discard, os.Stdin)
	os.Exit(0)
}
