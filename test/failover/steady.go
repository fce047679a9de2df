package failover

import (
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
	"github.com/dengine/dengine/internal/load"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/meter"
)

// Busy describes a test of healthy clusters on a busy machine.
type Busy struct {
	Loops  int           // number of busy loops
	Calm   time.Duration // time before the loops in which the CPU use of an idle leader is measured; 0: skip this
	Lasts  time.Duration // duration of the loops
	Pause  time.Duration // for which each leader is stopped every 10 s during that time; 0: never
	Writes int           // writes per second to one of two clusters; the other is idle

	NodeArgs []string // additional flags for every node
}

// Steady has the results for one cluster.
type Steady struct {
	Cluster   string
	Elections uint64        // number of new terms
	Flaps     int           // how often a primary lost its lease while it still led, and so failed /primary
	NotReady  []string      // responses of the balancer's /readyz other than 200
	Causes    []string      // log lines about elections
	Cores     float64       // processors that the leader used before the loops, only for the idle cluster
	Stall     time.Duration // longest time without a successful write
	Writes    int
	Failed    int // writes and reads
}

// electionLine is part of each log line about the cause of an election, or of a leader that steps down. The field has
// the delay of the process's timers.
const electionLine = `"late":`

// Measure runs an idle cluster, and one that gets writes, next to the loops. The loops have a session of their own:
// Linux first divides processor time between sessions, so loops in the clusters' session would have no effect on them.
func (b Busy) Measure(t harness.T) []Steady {
	t.Helper()
	o := harness.Options{NodeArgs: b.NodeArgs}
	idle, written := harness.Start(t, o), harness.Start(t, o)
	out := []Steady{{Cluster: "idle"}, {Cluster: fmt.Sprintf("%d writes/s", b.Writes)}}
	if b.Calm > 0 {
		use, err := meter.New(idle.Leader().PID()).Over(func() { time.Sleep(b.Calm) }) // a measurement of fixed length
		if err != nil {
			t.Fatal(err)
		}
		out[0].Cores = use.Servers
		t.Logf("the idle leader uses %.1f %% of a processor", 100*use.Servers)
	}
	l := load.Start(written.Front, nil, Clients(b.Writes, 10))
	t.Cleanup(l.End)
	AwaitWrites(t, l, warmUp)

	clusters := []*harness.Cluster{idle, written}
	var terms []uint64
	for _, c := range clusters {
		terms = append(terms, term(c))
	}
	l.Second() // what follows is measured
	began := time.Now()
	end := b.start(t)
	t.Logf("%d loops for %v", b.Loops, b.Lasts)
	var watchers sync.WaitGroup
	for i, c := range clusters {
		watchers.Go(func() { out[i].NotReady = watchReadiness(c, began.Add(b.Lasts)) })
	}
	b.pauseLeaders(clusters, began.Add(b.Lasts))
	watchers.Wait()
	out[1].Stall = l.Second().Stall
	end()
	for i, c := range clusters {
		out[i].Elections = term(c) - terms[i]
		out[i].Flaps = flaps(c, began)
		out[i].Causes = causes(c, began)
	}
	l.End()
	total := l.Total()
	out[1].Writes, out[1].Failed = total.Writes, total.Errors
	return out
}

// watchReadiness polls the balancer's /readyz until end, and returns the failures.
func watchReadiness(c *harness.Cluster, end time.Time) (failures []string) {
	for tick := time.Tick(100 * time.Millisecond); time.Now().Before(end); <-tick {
		a, err := c.Try(http.MethodGet, "http://"+c.Admin+healthcheck.PathReady, "")
		if err != nil {
			failures = append(failures, err.Error())
		} else if a.Status != http.StatusOK {
			failures = append(failures, a.Body)
		}
	}
	return failures
}

// pauseInterval is the time from one pause of the leaders to the next.
const pauseInterval = 10 * time.Second

// pauseLeaders returns at end. Until then, it stops the present leaders for Busy.Pause again and again.
func (b Busy) pauseLeaders(clusters []*harness.Cluster, end time.Time) {
	for next := time.Now(); b.Pause > 0 && next.Add(pauseInterval).Before(end); next = next.Add(pauseInterval) {
		time.Sleep(time.Until(next))
		for _, c := range clusters {
			leader := c.Leader()
			leader.Signal(syscall.SIGSTOP)
			time.Sleep(b.Pause)
			leader.Signal(syscall.SIGCONT)
		}
	}
	time.Sleep(time.Until(end))
}

// flaps counts how often a node has logged since then that it still leads, but is no longer primary.
func flaps(c *harness.Cluster, since time.Time) (count int) {
	for _, p := range c.Nodes {
		wasPrimary := false
		for _, l := range readLog(p.Name, p.Log()) {
			if !strings.Contains(l.text, "role changed") {
				continue
			}
			fields := strings.ReplaceAll(l.text, " ", "") // only one format of the log has spaces
			isPrimary := strings.Contains(fields, `"primary":true`)
			if wasPrimary && !isPrimary && strings.Contains(fields, `"role":"leader"`) && l.at.After(since) {
				count++
			}
			wasPrimary = isPrimary
		}
	}
	return count
}

// term returns the newest term that a node knows.
func term(c *harness.Cluster) (latest uint64) {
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

// causes returns the log lines about elections since then, sorted by time.
func causes(c *harness.Cluster, since time.Time) (out []string) {
	var lines []logLine
	for _, p := range c.Nodes {
		lines = append(lines, readLog(p.Name, p.Log())...)
	}
	slices.SortStableFunc(lines, func(a, b logLine) int { return a.at.Compare(b.at) })
	for _, l := range lines {
		if l.at.After(since) && strings.Contains(l.text, electionLine) {
			out = append(out, l.text)
		}
	}
	return out
}

// spin is the argument with which a program that calls SpinIfAsked runs the loops.
const spin = "--spin="

// start runs this program again, as the loops.
func (b Busy) start(t harness.T) (end func()) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, spin+strconv.Itoa(b.Loops))
	cmd.Env = append(os.Environ(), "GODEBUG=asyncpreemptoff=1") // the runtime must not preempt the loops
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input, err := cmd.StdinPipe() // the loops end when this pipe is closed, also if this program is killed
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	end = sync.OnceFunc(func() {
		input.Close()
		_ = cmd.Wait() // the exit code has no meaning
	})
	t.Cleanup(end)
	return end
}

// SpinIfAsked runs the loops, and does not return, if args say so. Programs that call Measure call it first.
func SpinIfAsked(args []string) {
	if len(args) != 1 || !strings.HasPrefix(args[0], spin) {
		return
	}
	n, err := strconv.Atoi(strings.TrimPrefix(args[0], spin))
	if err != nil {
		panic(err)
	}
	debug.SetGCPercent(-1) // the garbage collector would wait for the loops
	runtime.GOMAXPROCS(n + 1)
	for range n {
		go func() {
			for i := 0; i >= 0; i++ { // endless in practice
			}
		}()
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	os.Exit(0)
}
