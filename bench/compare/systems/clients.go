package main

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
)

const (
	clientsPerProxy = 6
	thinkTime       = 40 * time.Millisecond // on average, after a success or a failure
)

// Kinds of failed writes, for checkPatroni. The remaining ones were sent in a session that ended.
const (
	refused  benchmark.Metric = "refused" // no session could be opened
	readOnly benchmark.Metric = "read-only"
	notReady benchmark.Metric = "starting or shutting down"
)

// anyNotReady is 1 for an event in which a write failed as notReady, and otherwise 0.
const anyNotReady benchmark.Metric = "any starting or shutting down"

// A session is one client's connection.
type session struct {
	write func(ctx context.Context, id int64) error
	close func()
}

// A load is the clients of one proxy. Each sends one write at a time and never repeats it. After an
// error, it opens a new session.
type load struct {
	proxy   proxy
	connect func(ctx context.Context, addr string) (session, error)
	done    chan struct{}
	wg      sync.WaitGroup

	mu           sync.Mutex
	lastSuccess  [clientsPerProxy]struct{ sent, acknowledged time.Time }
	pause        time.Duration // the longest time between two of a client's successes
	acknowledged []int64
	failures     benchmark.Values
	errors       map[string]int
}

func startLoad(t harness.T, p proxy, connect func(context.Context, string) (session, error)) *load {
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)

	l := &load{proxy: p, connect: connect, done: make(chan struct{})}
	l.reset()
	for i := range clientsPerProxy {
		l.wg.Go(func() {
			for l.think(ctx) {
				l.runSession(ctx, i)
			}
		})
	}
	return l
}

// think waits until it is time for the next write, and reports whether there should be one. The time
// varies so that clients that were held together don't stay in step.
func (l *load) think(ctx context.Context) bool {
	select {
	case <-time.After(thinkTime/2 + rand.N(thinkTime)):
		return true
	case <-l.done:
	case <-ctx.Done():
	}
	return false
}

// runSession connects, and writes until an error occurs or the load stops.
func (l *load) runSession(ctx context.Context, client int) {
	s, err := l.connect(ctx, l.proxy.addr)
	if err != nil {
		l.recordFailure(err, false)
		return
	}
	defer s.close()

	for more := true; more; more = l.think(ctx) {
		id, sent := rand.Int64(), time.Now()
		if err := s.write(ctx, id); err != nil {
			l.recordFailure(err, true)
			return
		}
		l.recordSuccess(client, id, sent)
	}
}

func (l *load) recordSuccess(client int, id int64, sent time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	last, now := &l.lastSuccess[client], time.Now()
	l.pause = max(l.pause, now.Sub(last.acknowledged))
	last.sent, last.acknowledged = sent, now
	l.acknowledged = append(l.acknowledged, id)
}

var addresses = regexp.MustCompile(`[\d.]+:\d+`)

func (l *load) recordFailure(err error, connected bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	text := err.Error()
	l.errors[addresses.ReplaceAllString(strings.Join(strings.Fields(text), " "), "ADDR")]++
	l.failures[benchmark.Failed]++
	switch {
	case strings.Contains(text, "read-only"):
		l.failures[readOnly]++
	case strings.Contains(text, "the database system is"):
		l.failures[notReady]++
	case !connected:
		l.failures[refused]++
	}
}

// waitForWritesAfter waits until each client has sent a successful write after the given time.
func (l *load) waitForWritesAfter(t harness.T, since time.Time) {
	t.Helper()
	harness.Eventually(t, "writes through "+l.proxy.name, func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		for i, last := range l.lastSuccess {
			if !last.sent.After(since) {
				return fmt.Errorf("client %d is not writing; errors: %v", i+1, l.errors)
			}
		}
		return nil
	})
}

// reset discards the pause and the failures so far. Earlier writes can still be lost.
func (l *load) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pause, l.errors = 0, map[string]int{}
	l.failures = benchmark.Values{benchmark.Failed: 0, refused: 0, readOnly: 0, notReady: 0}
}

// stop lets the writes in flight finish, and stops the clients.
func (l *load) stop() {
	close(l.done)
	l.wg.Wait()
}

// An outcome is what one proxy's clients saw of one event.
type outcome struct {
	values benchmark.Values
	errors string // a line for each kind of error, each preceded by a newline
}

// outcome returns the results of a stopped load, given the IDs of the writes that have survived.
func (l *load) outcome(stored []int64) outcome {
	o := outcome{values: maps.Clone(l.failures)}
	o.values[benchmark.Pause] = float64(l.pause.Milliseconds())
	o.values[benchmark.Lost] = 0
	o.values[anyNotReady] = min(1, l.failures[notReady])

	slices.Sort(stored)
	for _, id := range l.acknowledged {
		if _, ok := slices.BinarySearch(stored, id); !ok {
			o.values[benchmark.Lost]++
		}
	}

	for _, text := range slices.Sorted(maps.Keys(l.errors)) {
		o.errors += fmt.Sprintf("\n%8d × %s", l.errors[text], text)
	}
	return o
}
