package workload

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/chaos/history"
	"github.com/dengine/dengine/test/harness"
)

// Timeout is the per-request timeout. It is long enough for a read or an election, but short enough
// that clients are active again in time for the next fault.
const Timeout = 5 * time.Second

// A Load runs a set of clients and records their operations until Stop is called.
type Load struct {
	profile   Profile
	reads     Consistency
	prefix    string // key prefix that separates rounds on the same cluster
	workloads []namedWorkload
	balancer  *endpoint   // the first target
	nodes     []*endpoint // the remaining targets

	start    time.Time
	done     chan struct{}
	stopOnce sync.Once
	wg       sync.WaitGroup

	mu      sync.Mutex
	clients int // number of client IDs allocated
	ops     history.History
	copies  []history.Copy
	unknown int            // number of unknown outcomes
	reasons map[string]int // failed requests, counted by reason
}

// A Target is a server and the number of clients to run against it.
type Target struct {
	Name, Addr string
	Clients    int
}

// New returns a Load whose keys all start with prefix. Call Start to run it.
func New(p Profile, reads Consistency, prefix string) *Load {
	l := &Load{profile: p, reads: reads, prefix: prefix, done: make(chan struct{}), reasons: map[string]int{}}
	l.workloads = slices.DeleteFunc(l.allWorkloads(), func(w namedWorkload) bool {
		return len(p.Workloads) > 0 && !slices.Contains(p.Workloads, w.name)
	})
	return l
}

// Start starts the clients. The first target must be the balancer. The seed determines each
// client's choices, but not how their operations interleave.
func (l *Load) Start(seed uint64, targets []Target) {
	l.start, l.balancer = time.Now(), newEndpoint(targets[0])
	totalClients := 0
	for _, t := range targets {
		totalClients += t.Clients
	}
	interval := time.Duration(totalClients) * time.Second / time.Duration(l.profile.PerSecond)

	for _, w := range l.workloads {
		if m, ok := w.workload.(mirrors); ok {
			m.startWatchers(targets)
		}
	}

	n := uint64(0)
	for i, t := range targets {
		if i > 0 {
			l.nodes = append(l.nodes, newEndpoint(t))
		}
		for j := range t.Clients {
			n++
			c := l.newClient(newEndpoint(t), rand.New(rand.NewPCG(seed, n)))
			if i > 0 && j == 0 {
				// A partitioned node holds writes until it finds a leader. Send this client's
				// writes elsewhere so that it keeps reading, or we would miss stale reads.
				c.writeTarget = l.balancer
			}
			for _, w := range l.workloads {
				c.actions = append(c.actions, action{w.name, w.weight, w.newAction(c)})
			}

			reconnects := l.profile.ReconnectOneIn > 0 && n%uint64(l.profile.ReconnectOneIn) == 0
			l.wg.Go(func() {
				defer c.home.Close()
				l.pace(time.Duration(c.rng.Int64N(int64(interval))), interval, func() {
					c.act()
					if reconnects {
						c.home.Close()
					}
				})
			})
		}
	}
}

// pace calls act after an initial wait, and then once per interval until the load stops. It does
// not try to catch up after a slow call.
func (l *Load) pace(wait, interval time.Duration, act func()) {
	timer := time.NewTimer(wait)
	defer timer.Stop()

	for {
		select {
		case <-l.done:
			return
		case <-timer.C:
		}

		due := time.Now().Add(interval)
		act()
		timer.Reset(time.Until(due))
	}
}

// Stop stops the clients and waits for in-flight requests. It is safe to call more than once.
func (l *Load) Stop() {
	l.stopOnce.Do(func() { close(l.done) })
	l.wg.Wait()
	if l.balancer == nil { // never started
		return
	}
	for _, p := range append(slices.Clone(l.nodes), l.balancer) {
		p.Close()
	}
}

// ReadAll reads back all the data, to expose lost writes that no client happened to notice. Call it
// after the load has stopped and the cluster has recovered.
func (l *Load) ReadAll(t harness.T) {
	t.Helper()
	c := l.newClient(l.balancer, rand.New(rand.NewPCG(0, 0)))
	defer c.home.Close()

	for _, w := range l.workloads {
		c.workload = w.name
		keys, prefixes := w.finalReads()
		harness.Eventually(t, "the final reads of workload "+w.name, func() error {
			for len(keys) > 0 && readOK(c.get(c.home, keys[0], l.reads.strongQuery())) {
				keys = keys[1:]
			}
			for len(prefixes) > 0 && c.scan(c.home, prefixes[0], maxPageSize) {
				prefixes = prefixes[1:]
			}
			if len(keys)+len(prefixes) > 0 {
				return errors.New("some keys could not be read")
			}
			return nil
		})
	}
}

func readOK(_ history.Op, ok bool) bool { return ok }

// Check runs each workload's checker and returns the first finding, or nil if there is none.
func (l *Load) Check() *checker.Finding {
	for _, w := range l.workloads {
		if f := w.check(l.ops.ForWorkload(w.name)); f != nil {
			return f
		}
	}
	return nil
}

// History returns the operations recorded so far.
func (l *Load) History() history.History {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ops[:len(l.ops):len(l.ops)]
}

// Copies returns what the watchers have recorded so far.
func (l *Load) Copies() []history.Copy {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clip(l.copies)
}

// Failures returns the number of unknown outcomes and a count of failed requests by reason. It must
// only be called after Stop.
func (l *Load) Failures() (unknown int, reasons map[string]int) { return l.unknown, l.reasons }

// Now returns the time elapsed since Start. All timestamps in the history use this clock.
func (l *Load) Now() time.Duration { return time.Since(l.start) }

// WaitForOps waits until at least the given number of operations have been recorded.
func (l *Load) WaitForOps(t harness.T, operations int) {
	t.Helper()
	harness.Eventually(t, "the clients' first operations", func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if now := len(l.ops); now < operations {
			return fmt.Errorf("recorded %d operations, want %d; failures so far: %v", now, operations, l.reasons)
		}
		return nil
	})
}

// newID allocates a client ID.
func (l *Load) newID() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clients++
	return l.clients
}

// record appends o to the history.
func (l *Load) record(o history.Op) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ops = append(l.ops, o)
}

// recordFailure counts a failed request.
func (l *Load) recordFailure(o history.Op, resp noretry.Response, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	label := "write"
	switch {
	case o.Kind == history.Read, o.Kind == history.Scan:
		label = "read"
	case o.Result == history.Unknown:
		l.unknown++
	case resp.Code() == "not_leader":
		return // expected when a session write reaches a follower
	}

	if errors.Is(err, noretry.ErrNotSent) {
		label += ", not sent"
	}
	l.reasons[label+": "+noretry.Reason(resp, err)]++
}
