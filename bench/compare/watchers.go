package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/harness"
	"github.com/dengine/dengine/test/procstat"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// An audience is a number of watchers, each with its own client, and the writes that they follow.
type audience struct {
	watchers, writesPerSecond int
	hasOwnPrefixes            bool    // the writes then take turns
	maxDelay, maxCPU          float64 // targets for the ratios to etcd
}

var audiences = []audience{
	{1000, 3, false, 0.5, 0.5},
	{200, 10, false, 0.7, 0.7},
	{8, 200, false, 1, 0.9},
	{200, 100, true, 1, 1},
}

const (
	// watchWindows is how many times as long as other measurements an audience's lasts. By default, that
	// includes one of each stream's heartbeats.
	watchWindows = 3

	// watchSettleTime lets the watchers finish connecting once they have seen their first value.
	watchSettleTime = time.Second

	greeting = "hello" // the value that shows that a watch has started
)

func (a audience) name() string {
	if a.hasOwnPrefixes {
		return fmt.Sprintf("watch a prefix each, %d writes/s", a.writesPerSecond)
	}
	return fmt.Sprintf("watch one prefix, %d writes/s", a.writesPerSecond)
}

func (a audience) key(system string) benchmark.Key {
	return benchmark.Key{System: system, Workload: a.name(), Connections: a.watchers}
}

func watcherTargets() (targets []benchmark.Target) {
	for _, a := range audiences {
		ours, theirs := a.key(ourSeparate), a.key(etcdSeparate)
		targets = append(targets,
			benchmark.Target{Name: a.name() + ", delay / etcd's", Subject: ours, Baseline: theirs, Metric: benchmark.P50, AtMost: a.maxDelay},
			benchmark.Target{Name: a.name() + ", CPU / etcd's", Subject: ours, Baseline: theirs, Metric: benchmark.CPUMicros, AtMost: a.maxCPU})
	}
	return targets
}

// A watchable is a system whose Go client writes and watches keys.
type watchable struct {
	name    string
	cluster cluster
	put     func(ctx context.Context, key, value string) error

	// watch makes the i-th client, and calls saw with each value under prefix until ctx is done.
	watch func(ctx context.Context, i int, prefix string, saw func(value string)) error
}

// measureWatchers runs one round of every audience.
func measureWatchers(b *bench, t harness.T) {
	systems := []watchable{startEtcd(t).watchable(t), startDengine(t, harness.Options{}).watchable(t)}
	for _, a := range audiences {
		b.add(interleave(b, systems, func(s watchable) {
			defer runtime.GC() // closes our clients' connections

			sample, err := a.measure(s, watchWindows*b.window.Duration)
			if err := errors.Join(err, s.cluster.checkLeader(t)); err != nil {
				b.fail(t, a.key(s.name), err)
				return
			}
			b.record(t, a.key(s.name), sample)
		}))
	}
}

// measure returns the delays from the start of a write until a watcher has it, and the CPU time per write of
// the servers and the clients.
func (a audience) measure(s watchable, length time.Duration) (benchmark.Sample, error) {
	var running sync.WaitGroup
	defer running.Wait()
	limited, stop := context.WithTimeout(context.Background(), length+harness.WaitTimeout)
	defer stop()
	ctx, fail := context.WithCancelCause(limited)
	defer fail(nil)

	prefixes := []string{fmt.Sprintf("%016x/", rand.Uint64())}
	for a.hasOwnPrefixes && len(prefixes) < a.watchers {
		prefixes = append(prefixes, fmt.Sprintf("%016x/", rand.Uint64()))
	}
	for _, prefix := range prefixes {
		if err := s.put(ctx, prefix, greeting); err != nil {
			return benchmark.Sample{}, err
		}
	}

	writes := int(length.Seconds() * float64(a.writesPerSecond))
	seen := newSightings(writes * a.watchers / len(prefixes))
	for i := range a.watchers {
		running.Go(func() { fail(s.watch(ctx, i, prefixes[i%len(prefixes)], seen.add)) })
		if err := receive(ctx, seen.greeted); err != nil {
			return benchmark.Sample{}, fmt.Errorf("start watcher %d: %w", i, err)
		}
	}
	time.Sleep(watchSettleTime)

	var missed error
	usage, err := procstat.New(s.cluster.pids()...).Measure(func() {
		start := time.Now()
		for i := range writes {
			time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second / time.Duration(a.writesPerSecond))))
			running.Go(func() {
				if err := s.put(ctx, prefixes[i%len(prefixes)]+strconv.Itoa(i), seen.newValue()); err != nil {
					fail(err)
				}
			})
		}
		time.Sleep(time.Until(start.Add(length)))
		missed = receive(ctx, seen.complete)
	})
	if err := cmp.Or(missed, err); err != nil {
		return benchmark.Sample{}, fmt.Errorf("wait for every watcher to see every write: %w", err)
	}

	sample := benchmark.NewSample(seen.delays).WithUsage(usage)
	sample.CPUMicros = (usage.Load + usage.Servers) * float64(usage.Elapsed.Microseconds()) / float64(writes)
	return sample, nil
}

func receive(ctx context.Context, c <-chan struct{}) error {
	select {
	case <-c:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// sightings collects how late watchers see values, each of which holds the time when it was written.
type sightings struct {
	start    time.Time
	greeted  chan struct{} // receives a value when a watcher starts
	complete chan struct{} // closed when delays is full, after which it does not change

	mu     sync.Mutex
	delays []time.Duration
}

func newSightings(want int) *sightings {
	return &sightings{
		start: time.Now(), greeted: make(chan struct{}, 1), complete: make(chan struct{}), delays: make([]time.Duration, 0, want),
	}
}

func (s *sightings) newValue() string {
	return fmt.Sprintf("%-*d", len(benchmark.Value), time.Since(s.start))
}

func (s *sightings) add(value string) {
	now := time.Since(s.start)
	number, _, _ := strings.Cut(value, " ")
	written, err := strconv.ParseInt(number, 10, 64)
	if err != nil {
		s.greeted <- struct{}{}
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.delays) == cap(s.delays) {
		return
	}
	s.delays = append(s.delays, now-time.Duration(written))
	if len(s.delays) == cap(s.delays) {
		close(s.complete)
	}
}

// watchable sends everything through the balancer.
func (d *dengine) watchable(t harness.T) watchable {
	t.Helper()
	config := client.Config{URLs: []string{d.Frontend}}
	writer, err := client.New(config)
	if err != nil {
		t.Fatal(err)
	}

	put := func(ctx context.Context, key, value string) error {
		_, err := writer.Put(ctx, key, value, 0)
		return err
	}
	watch := func(ctx context.Context, _ int, prefix string, saw func(string)) error {
		db, err := client.New(config)
		if err != nil {
			return err
		}
		for changes, err := range db.Changes(ctx, prefix) {
			if err != nil {
				return err
			}
			for _, c := range changes {
				saw(c.Value)
			}
		}
		return nil
	}
	return watchable{ourSeparate, withBalancer{d}, put, watch}
}

// watchable sends the writes to the leader, and spreads the watchers over the members.
func (e *etcd) watchable(t harness.T) watchable {
	t.Helper()
	writer := e.client(t, e.leader)

	put := func(ctx context.Context, key, value string) error {
		_, err := writer.Put(ctx, key, value)
		return err
	}
	watch := func(ctx context.Context, i int, prefix string, saw func(string)) error {
		c, err := clientv3.New(clientv3.Config{Endpoints: []string{e.members[i%len(e.members)].HTTP}, Logger: zap.NewNop()})
		if err != nil {
			return err
		}
		defer c.Close()

		for resp := range c.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify()) {
			if err := resp.Err(); err != nil {
				return err
			}
			if resp.Created {
				saw(greeting)
			}
			for _, event := range resp.Events {
				saw(string(event.Kv.Value))
			}
		}
		return errors.New("the watch ended")
	}
	return watchable{etcdSeparate, e, put, watch}
}
