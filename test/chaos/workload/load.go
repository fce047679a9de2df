package workload

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/load/noretry"
	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/history"
	"github.com/dengine/dengine/test/harness"
)

// Timeout is the time limit for one request. It is longer than a read or an election takes, and short enough for
// clients to be active during the next fault.
const Timeout = 5 * time.Second

// Load runs clients until Stop, and records the history of their operations.
type Load struct {
	p         Profile
	reads     Consistency
	prefix    string // prefix of all keys, which is different for each round on a cluster
	workloads []entry
	front     *place   // the balancer, which is the first target
	nodes     []*place // all other targets
	begin     time.Time
	ended     chan struct{}
	ending    sync.Once
	wg        sync.WaitGroup

	mu      sync.Mutex
	clients int // number of client ids so far
	ops     history.History
	unknown int            // number of unknown outcomes
	reasons map[string]int // reasons of failed requests
}

// Target is a server to which clients send requests.
type Target struct {
	Name, Addr string
	Clients    int
}

// New returns a load on keys with a prefix. Start starts it.
func New(p Profile, reads Consistency, prefix string) *Load {
	l := &Load{p: p, reads: reads, prefix: prefix, ended: make(chan struct{}), reasons: map[string]int{}}
	l.workloads = slices.DeleteFunc(l.all(), func(w entry) bool { return len(p.Only) > 0 && !slices.Contains(p.Only, w.name) })
	return l
}

// Start starts the clients. The first target is the balancer. The seed and the number of a client determine its
// choices, but not the order of operations of different clients.
func (l *Load) Start(seed uint64, targets []Target) {
	l.begin, l.front = time.Now(), newPlace(targets[0])
	all := 0
	for _, t := range targets {
		all += t.Clients
	}
	pause := time.Duration(all) * time.Second / time.Duration(l.p.PerSecond)
	n := uint64(0)
	for i, t := range targets {
		if i > 0 {
			l.nodes = append(l.nodes, newPlace(t))
		}
		for j := range t.Clients {
			n++
			c := l.newClient(newPlace(t), rand.New(rand.NewPCG(seed, n)))
			if i > 0 && j == 0 {
				// A node that is cut off holds writes until it finds a leader. One of its clients must
				// go on reading, or stale reads would not be noticed.
				c.writesAt = l.front
			}
			for _, w := range l.workloads {
				c.parts = append(c.parts, part{w.name, w.share, w.join(c)})
			}
			reconnects := l.p.Reconnect > 0 && n%uint64(l.p.Reconnect) == 0
			l.wg.Go(func() {
				defer c.here.Close()
				l.pace(time.Duration(c.random.Int64N(int64(pause))), pause, func() {
					c.act()
					if reconnects {
						c.here.Close()
					}
				})
			})
		}
	}
}

// pace calls act at intervals until the load ends, for the first time after wait. Calls that took too long are not made
// up for.
func (l *Load) pace(wait, interval time.Duration, act func()) {
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		select {
		case <-l.ended:
			return
		case <-timer.C:
		}
		due := time.Now().Add(interval)
		act()
		timer.Reset(time.Until(due))
	}
}

// Stop ends the load, and waits for all responses. It may be called again.
func (l *Load) Stop() {
	l.ending.Do(func() { close(l.ended) })
	l.wg.Wait()
	if l.front == nil { // the load was never started
		return
	}
	for _, p := range append(slices.Clone(l.nodes), l.front) {
		p.Close()
	}
}

// ReadAll reads all data after the load has ended and the cluster has recovered. This finds lost writes that no client
// has missed yet.
func (l *Load) ReadAll(t harness.T) {
	t.Helper()
	c := l.newClient(l.front, rand.New(rand.NewPCG(0, 0)))
	defer c.here.Close()
	for _, w := range l.workloads {
		c.workload = w.name
		keys, prefixes := w.last()
		harness.Eventually(t, "the last state of the "+w.name, func() error {
			for len(keys) > 0 && wasRead(c.get(c.here, keys[0], l.reads.strong())) {
				keys = keys[1:]
			}
			for len(prefixes) > 0 && c.scan(c.here, prefixes[0], mostItems) {
				prefixes = prefixes[1:]
			}
			if len(keys)+len(prefixes) > 0 {
				return errors.New("some keys could not be read")
			}
			return nil
		})
	}
}

func wasRead(_ history.Op, ok bool) bool { return ok }

// Check checks the history, and returns the first finding of a workload, or nil.
func (l *Load) Check() *checker.Finding {
	for _, w := range l.workloads {
		if f := w.check(l.ops.Of(w.name)); f != nil {
			return f
		}
	}
	return nil
}

// History returns all operations so far.
func (l *Load) History() history.History {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ops[:len(l.ops):len(l.ops)]
}

// Failures returns the number of unknown outcomes, and the reasons of failed requests. The load must have ended.
func (l *Load) Failures() (unknown int, reasons map[string]int) { return l.unknown, l.reasons }

// Now returns the time in the history.
func (l *Load) Now() time.Duration { return time.Since(l.begin) }

// Await waits until the history has this number of operations.
func (l *Load) Await(t harness.T, operations int) {
	t.Helper()
	harness.Eventually(t, "a load", func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if now := len(l.ops); now < operations {
			return fmt.Errorf("%d of %d; what failed so far: %v", now, operations, l.reasons)
		}
		return nil
	})
}

// newID returns a new id for a client.
func (l *Load) newID() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clients++
	return l.clients
}

// note adds an operation to the history.
func (l *Load) note(o history.Op) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ops = append(l.ops, o)
}

// fail counts a failed request.
func (l *Load) fail(o history.Op, a noretry.Response, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	what := "write"
	switch {
	case o.Kind == history.Read, o.Kind == history.Scan:
		what = "read"
	case o.Result == history.Unknown:
		l.unknown++
	case a.Code() == "not_leader":
		return // followers reject the writes of sessions with this code
	}
	if errors.Is(err, noretry.ErrNotSent) {
		what += ", not sent"
	}
	l.reasons[what+": "+noretry.Reason(a, err)]++
}
