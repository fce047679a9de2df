package sim

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

const (
	ms       = time.Millisecond
	raftPort = 9081
	// slowLimit is the time within which a majority takes a write, however slow it is.
	slowLimit = 30 * time.Second
	// logLines is how much of the logs a test prints if it fails.
	logLines = 300
)

// setup describes a cluster. The zero value has three nodes with default settings.
type setup struct {
	nodes int
	seed  uint64 // also chooses the log store
	tls   bool
	slow  conditions // from the first start on
	tune  func(*engine.Config)
}

// cluster is a cluster in virtual time. Hosts are numbered from 0, and host 0 runs n1. There is one
// more host than there are initial members, for a node that joins later. Only the goroutine of the test
// may start and end nodes.
type cluster struct {
	*network
	t      *testing.T
	random *rand.Rand
	hosts  []*host
	logs   logBuffer
	// invariants checks all nodes, in every scenario.
	invariants *invariants
	trap       atomic.Pointer[trap] // nil unless a fault waits for an event
	// lastEnd is when a process has last ended, in Unix nanoseconds.
	lastEnd atomic.Int64
}

// host is a machine with a data directory, on which at most one node runs.
type host struct {
	config  engine.Config
	node    atomic.Pointer[engine.Node] // nil while no node runs
	process *process
	probe   *probe
	closing sync.WaitGroup
	fsync   atomic.Int64 // the duration of a write to the disk
	isHung  atomic.Bool  // writes to the disk do not end
}

// simulate calls scenario with a cluster that has just taken a write, and whose members are all
// connected.
func simulate(t *testing.T, s setup, scenario func(*cluster)) {
	t.Helper()
	simulateUnstarted(t, s, func(c *cluster) {
		c.start(c.initialMembers()...)
		c.mustWrite(slowLimit, "after the first start")
		c.awaitReady(slowLimit, c.initialMembers()...)
		time.Sleep(c.between(time.Second, 2*time.Second))
		scenario(c)
	})
}

// realTimeLimit ends a simulation that hangs. Virtual time passes only while all goroutines wait, so
// a busy loop in a node stops it, and with it every limit in a scenario.
const realTimeLimit = 5 * time.Minute

// simulateUnstarted calls scenario with hosts on which no node has run yet.
func simulateUnstarted(t *testing.T, s setup, scenario func(*cluster)) {
	t.Helper()
	dir := t.TempDir()
	watchdog := time.AfterFunc(realTimeLimit, func() {
		debug.SetTraceback("all")
		panic(fmt.Sprintf("%s has not ended within %v of real time: look for goroutines that never wait", t.Name(), realTimeLimit))
	})
	defer watchdog.Stop()
	var bubble string
	defer func() {
		if problem := recover(); problem != nil && !waitsOnlyForRaft(bubble) {
			panic(problem)
		}
	}()
	synctest.Test(t, func(t *testing.T) {
		bubble = bubbleName.FindString(string(debug.Stack()))
		c := newCluster(t, s, dir)
		defer c.close()
		c.set(s.slow)
		scenario(c)
	})
}

// bubbleName finds the bubble of synctest in the stack trace of a goroutine.
var bubbleName = regexp.MustCompile(`synctest bubble \d+\]`)

// waitsOnlyForRaft reports whether goroutines of a bubble are left, and all wait for a future of raft.
// raft never completes the futures that are queued at its shutdown (docs/internals/upstream.md). Any other
// goroutine that outlasts its node is a fault, and synctest panics.
func waitsOnlyForRaft(bubble string) bool {
	stacks := make([]byte, 64<<20)
	stacks = stacks[:runtime.Stack(stacks, true)]
	left := 0
	for stack := range strings.SplitSeq(string(stacks), "\n\n") {
		if !strings.Contains(stack, bubble) {
			continue
		}
		if !strings.Contains(stack, "raft.(*deferError).Error") {
			return false
		}
		left++
	}
	return left > 0
}

// run runs a scenario as a parallel subtest.
func run(t *testing.T, name string, s setup, scenario func(*cluster)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		s.seed += *firstSeed * uint64(len(consensus.LogStores())) // the remainder chooses the log store
		simulate(t, s, scenario)
	})
}

func newCluster(t *testing.T, s setup, dir string) *cluster {
	c := &cluster{network: newNetwork(s.seed), t: t, random: rand.New(rand.NewPCG(s.seed, 2))}
	c.invariants = newInvariants(func(report string) {
		c.note("%s", report)
		t.Error(report)
	})
	initialMembers := cmp.Or(s.nodes, 3)
	var members []consensus.Member
	var certified []certs.Host
	for i := range initialMembers + 1 {
		members = append(members, consensus.Member{ID: name(i), Raft: addressOf(i, raftPort), HTTP: addressOf(i, 8081)})
		certified = append(certified, certs.Host{Kind: certs.Node, Name: name(i)})
	}
	if s.tls {
		_, err := certs.Issue(filepath.Join(dir, "certs"), time.Now(), false, certified...)
		c.check(err)
	}
	stores := consensus.LogStores()
	for i := range members {
		cfg := engine.DefaultConfig()
		cfg.ID = name(i)
		cfg.DataDir = filepath.Join(dir, cfg.ID)
		cfg.InitialCluster = members[:initialMembers]
		cfg.FutureMembers = members[initialMembers:]
		cfg.LogStore = consensus.LogStore(stores[s.seed%uint64(len(stores))])
		cfg.NoInsecureWarning = true
		if s.tls {
			cfg.Certs = filepath.Join(dir, "certs", cfg.ID)
		}
		if s.tune != nil {
			s.tune(&cfg)
		}
		c.hosts = append(c.hosts, &host{config: cfg})
	}
	return c
}

func name(host int) string { return fmt.Sprint("n", host+1) }

// close ends all nodes, and prints the logs if the test has failed.
func (c *cluster) close() {
	if c.t.Failed() || *logLevel == zapcore.DebugLevel {
		c.t.Logf("the faults and the logs:\n%s", c.logs.last(logLines))
		for _, i := range c.running() {
			r := c.node(i).Group.Report()
			c.t.Logf("at the end, %s is %s in term %d, has applied entry %d, and reports %q and the error %v", name(i), r.Role, r.Term, r.Applied, r.Reason, c.node(i).Err())
		}
	}
	c.set(conditions{})
	c.kill(c.running()...)
	for _, h := range c.hosts {
		h.closing.Wait()
	}
	time.Sleep(2 * time.Minute) // until the goroutines of the libraries have ended
}

func (c *cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// between returns a random duration.
func (c *cluster) between(least, most time.Duration) time.Duration {
	return least + time.Duration(c.random.Int64N(int64(most-least)))
}

// pick returns a random one of some hosts.
func (c *cluster) pick(hosts []int) int { return hosts[c.random.IntN(len(hosts))] }

// initialMembers returns the hosts of the first members.
func (c *cluster) initialMembers() []int { return c.everyHost()[:len(c.hosts)-1] }

// newcomer returns the host whose node may join later.
func (c *cluster) newcomer() int { return len(c.hosts) - 1 }

func (c *cluster) everyHost() (hosts []int) {
	for i := range c.hosts {
		hosts = append(hosts, i)
	}
	return hosts
}

// running returns the hosts on which a node runs.
func (c *cluster) running() []int {
	return slices.DeleteFunc(c.everyHost(), func(i int) bool { return c.node(i) == nil })
}

func without(hosts []int, dropped ...int) []int {
	return slices.DeleteFunc(slices.Clone(hosts), func(i int) bool { return slices.Contains(dropped, i) })
}

// node returns the node that runs on a host, or nil.
func (c *cluster) node(host int) *engine.Node { return c.hosts[host].node.Load() }

// note records an event of the scenario in the logs.
func (c *cluster) note(format string, args ...any) {
	fmt.Fprintf(&c.logs, "%s\t===== %s\n", time.Now().Format(timeLayout), fmt.Sprintf(format, args...))
}

var errKilled = errors.New("the process was killed")

// configOf returns the settings for a new process on a host. It waits until the last one has ended.
func (c *cluster) configOf(i int) engine.Config {
	h := c.hosts[i]
	h.closing.Wait()
	p := &process{net: c.network, host: i}
	h.process = p
	h.isHung.Store(false) // the start would not end otherwise
	cfg := h.config
	cfg.Network = p
	h.probe = &probe{invariants: c.invariants, process: p, happens: func(e event) { c.happens(e, p) }}
	cfg.Probe = h.probe
	cfg.BeforeDiskWrite = func() error {
		end := time.Now().Add(time.Duration(h.fsync.Load()))
		for !p.hasEnded() {
			switch left := time.Until(end); {
			case h.isHung.Load() || p.isPaused():
				time.Sleep(50 * ms)
			case left > 0:
				time.Sleep(min(left, 50*ms))
			default:
				return nil
			}
		}
		return errKilled // so a leader loses the entries that it has sent, but not written
	}
	return cfg
}

// start starts the nodes of several hosts at the same time.
func (c *cluster) start(hosts ...int) {
	var started sync.WaitGroup
	defer started.Wait()
	for _, i := range hosts {
		cfg := c.configOf(i)
		c.note("start %s", name(i))
		n, err := engine.New(cfg, c.logs.logger(c.hosts[i].process))
		c.check(err)
		started.Go(func() {
			if err := n.Start(); err != nil {
				n.Group.Fail(err)
			}
			c.hosts[i].node.Store(n)
		})
	}
}

// kill ends the processes on some hosts, as SIGKILL does.
func (c *cluster) kill(hosts ...int) {
	for _, i := range hosts {
		c.note("kill %s", name(i))
		c.end(i, false)
	}
}

// pause stops a process for some time, as SIGSTOP does: it receives, sends, writes and applies nothing,
// and loses nothing. But its timers go on.
func (c *cluster) pause(i int, d time.Duration) {
	c.note("pause %s for %v", name(i), d)
	p := c.hosts[i].process
	p.delayApply(d)
	c.mu.Lock()
	defer c.mu.Unlock()
	p.pausedTill = time.Now().Add(d)
}

// killHost ends a process with its host, which then responds to nothing until heal is called.
func (c *cluster) killHost(i int) {
	c.note("the host of %s dies", name(i))
	c.separate(i, c.everyHost()...)
	c.end(i, true)
}

func (c *cluster) end(i int, hostDies bool) {
	c.lastEnd.Store(time.Now().UnixNano())
	h := c.hosts[i]
	n := h.node.Swap(nil)
	if n == nil {
		return
	}
	h.process.end(hostDies)
	n.Group.Fail(errKilled)
	h.closing.Go(func() { _ = n.Close() })
}

// stop ends a node as SIGTERM does, and returns the error of its Close.
func (c *cluster) stop(i int) error {
	c.note("stop %s", name(i))
	err := c.node(i).Close()
	c.end(i, false)
	return err
}

// dataDir returns the data directory of a host on which no node runs any more.
func (c *cluster) dataDir(i int) string {
	c.hosts[i].closing.Wait()
	return c.hosts[i].config.DataDir
}

// empty deletes the data directory of a host.
func (c *cluster) empty(i int) {
	c.note("empty the directory of %s", name(i))
	c.check(os.RemoveAll(c.dataDir(i)))
}

// slowDisks makes each write to the disks of some hosts take so long.
func (c *cluster) slowDisks(fsync time.Duration, hosts ...int) {
	for _, i := range hosts {
		c.hosts[i].fsync.Store(int64(fsync))
	}
}

// leader returns the host of the node that leads in the highest term, or -1.
func (c *cluster) leader() int {
	leader := -1
	var term uint64
	for _, i := range c.running() {
		if r := c.node(i).Group.Report(); r.Role == healthcheck.RoleLeader && r.Term > term {
			leader = i
			term = r.Term
		}
	}
	return leader
}

// followers returns the hosts of the running nodes that do not lead.
func (c *cluster) followers() []int { return without(c.running(), c.leader()) }

// term returns the highest term of the running nodes.
func (c *cluster) term() (term uint64) {
	for _, i := range c.running() {
		term = max(term, c.node(i).Group.Report().Term)
	}
	return term
}

// gauge returns a metric of a node.
func (c *cluster) gauge(host int, metric string) float64 {
	registry := prometheus.NewRegistry()
	registry.MustRegister(c.node(host))
	families, err := registry.Gather()
	c.check(err)
	for _, f := range families {
		if f.GetName() == metric {
			return f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	c.t.Fatalf("%s has no metric %s", name(host), metric)
	return 0
}

// await ends the test unless isDone returns true within limit.
func (c *cluster) await(limit time.Duration, what string, isDone func() bool) {
	c.t.Helper()
	for end := time.Now().Add(limit); !isDone(); time.Sleep(50 * ms) {
		if time.Now().After(end) {
			c.t.Fatalf("waited %v in vain for %s", limit, what)
		}
	}
}

// awaitReady waits until each of some nodes has been ready as a voter.
func (c *cluster) awaitReady(limit time.Duration, hosts ...int) {
	c.t.Helper()
	for _, i := range hosts {
		c.await(limit, name(i)+" to be a voter that is ready", func() bool {
			r := c.node(i).Group.Report()
			return r.Ready && r.Role != healthcheck.RoleLearner
		})
	}
}

// nextWrite sends writes to all running nodes, and returns how long it took until one was
// acknowledged. ok is false if none was within limit.
func (c *cluster) nextWrite(limit time.Duration) (took time.Duration, ok bool) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	acknowledged := make(chan time.Duration, len(c.hosts))
	var writers sync.WaitGroup
	for _, i := range c.running() {
		n := c.node(i)
		writers.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(10 * ms) {
				if _, err := n.Do(ctx, engine.Write{Key: []byte("probe"), Value: []byte("v")}); err == nil {
					acknowledged <- time.Since(began)
					cancel()
				}
			}
		})
	}
	writers.Wait()
	if len(acknowledged) == 0 {
		return limit, false
	}
	return <-acknowledged, true
}

// mustWrite ends the test unless a write is acknowledged within limit. It returns how long that took.
func (c *cluster) mustWrite(limit time.Duration, when string) time.Duration {
	c.t.Helper()
	took, ok := c.nextWrite(limit)
	if !ok {
		c.t.Fatalf("no write was acknowledged within %v %s", limit, when)
	}
	c.note("a write took %v %s", took, when)
	return took
}

// put writes a key at a node, and ends the test if that fails.
func (c *cluster) put(host int, key string, value []byte) {
	c.t.Helper()
	_, err := c.node(host).Do(context.Background(), engine.Write{Key: []byte(key), Value: value})
	c.check(err)
}

const timeLayout = "04:05.0000"

// logBuffer has the logs of all nodes, and the notes of the scenario.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *logBuffer) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(line)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// logger returns the logger of a process, which is silent once the process has ended.
func (b *logBuffer) logger(p *process) *zap.Logger {
	format := zap.NewDevelopmentEncoderConfig()
	format.EncodeTime = zapcore.TimeEncoderOfLayout(timeLayout)
	isEnabled := zap.LevelEnablerFunc(func(l zapcore.Level) bool { return l >= *logLevel && !p.hasEnded() })
	return zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(format), zapcore.AddSync(b), isEnabled))
}

// routineLine matches what raft logs about each snapshot, which would crowd out all else.
var routineLine = regexp.MustCompile(`\traft\t(starting snapshot up to|creating new snapshot|reaping snapshot|compacting logs|snapshot complete up to)\t`)

// last returns all notes of the scenario, and the last lines of the logs. It ends with the first broken
// invariant.
func (b *logBuffer) last(count int) string {
	if *logLevel == zapcore.DebugLevel {
		return b.String()
	}
	lines := slices.DeleteFunc(strings.SplitAfter(b.String(), "\n"), routineLine.MatchString)
	if i := slices.IndexFunc(lines, func(l string) bool { return strings.Contains(l, brokenPrefix) }); i >= 0 {
		lines = lines[:i+1]
	}
	split := max(0, len(lines)-count)
	notes := slices.DeleteFunc(slices.Clone(lines[:split]), func(l string) bool { return !strings.Contains(l, "=====") })
	return strings.Join(append(notes, lines[split:]...), "")
}

// writeInBackground sends a write to a node. The channel is closed when the write has an outcome.
func (c *cluster) writeInBackground(host int) <-chan struct{} {
	n := c.node(host)
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = n.Do(context.Background(), engine.Write{Key: []byte("background")})
	}()
	return done
}
