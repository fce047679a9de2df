package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/test/chaos/checker"
	"github.com/dengine/dengine/test/harness"
)

// wheel is the prefix that the watchers follow: see checker.WheelStep.
const wheel = "wheel/"

// sightings checks the states that watchers report, and keeps the last one of each.
type sightings struct {
	t          *testing.T
	isRestored atomic.Bool
	tooOld     atomic.Int64 // responses 410 that the watchers in Go have received

	mu       sync.Mutex
	count    int
	watchers []sighting
}

type sighting struct {
	values         map[string]string
	steps, expired int
	hasGoneBack    bool
}

// note fails the test unless a state has existed. A watcher may go back once, after the restore.
func (s *sightings) note(watcher int, values map[string]string) {
	steps, expired, err := checker.WheelState(wheel, values)
	if err != nil {
		s.t.Errorf("watcher %d: %v", watcher, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.watchers[watcher]
	goesBack := steps < last.steps || expired < last.expired
	if goesBack && (last.hasGoneBack || !s.isRestored.Load()) {
		s.t.Errorf("watcher %d: %v follows %v", watcher, values, last.values)
	}
	s.count++
	s.watchers[watcher] = sighting{values, steps, expired, last.hasGoneBack || goesBack}
}

// await waits until the last state of each watcher passes a check.
func (s *sightings) await(what string, passes func(sighting) bool) {
	s.t.Helper()
	harness.Eventually(s.t, "all watchers to see "+what, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		for i, last := range s.watchers {
			if !passes(last) {
				return fmt.Errorf("watcher %d has %v", i, last.values)
			}
		}
		return nil
	})
}

// RoundTrip counts the responses 410.
func (s *sightings) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := watcherTransport.RoundTrip(r)
	if err == nil && resp.StatusCode == http.StatusGone {
		s.tooOld.Add(1)
	}
	return resp, err
}

var watcherTransport = &http.Transport{MaxIdleConnsPerHost: 100}

// watchInGo reports the states of one watcher until ctx ends.
func (s *sightings) watchInGo(ctx context.Context, watcher int, urls []string) error {
	c, err := client.New(client.Config{URLs: urls, Transport: s})
	if err != nil {
		return err
	}
	for items, err := range c.Watch(ctx, wheel) {
		if err != nil {
			return err
		}
		values := map[string]string{}
		for key, it := range items {
			values[key] = it.Value
		}
		s.note(watcher, values)
	}
	return errors.New("the watch has ended")
}

// pythonWatchers runs a thread for each watcher in its argument, and prints each state as a line of JSON.
const pythonWatchers = `
import dengine, json, os, sys, threading, traceback
output = threading.Lock()
def watch(watcher, urls):
    try:
        for items in dengine.Client(urls).watch(sys.argv[1]):
            with output:
                print(json.dumps({"watcher": int(watcher), "values": {k: it.text for k, it in items.items()}}), flush=True)
    finally:
        traceback.print_exc()
        os._exit(1)
for pair in json.loads(sys.argv[2]).items():
    threading.Thread(target=watch, args=pair).start()
`

// watchInPython reports the states of several watchers, with their addresses, until ctx ends.
func (s *sightings) watchInPython(ctx context.Context, python string, urls map[int][]string) error {
	argument, err := json.Marshal(urls)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, python, "-B", "-c", pythonWatchers, wheel, string(argument))
	cmd.Dir = "../../client/python"
	cmd.Env = []string{} // no proxy, and no settings of the user
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	for lines := json.NewDecoder(out); ; {
		var line struct {
			Watcher int
			Values  map[string]string
		}
		if err := lines.Decode(&line); err != nil {
			_ = cmd.Process.Kill() // it may have ended
			return errors.Join(err, cmd.Wait())
		}
		s.note(line.Watcher, line.Values)
	}
}

// startWatchers starts watchers of both clients, which run until the test ends. Each uses the balancer,
// all nodes, or a single node.
func startWatchers(t *testing.T, c *harness.Cluster, python string, count int) *sightings {
	s := &sightings{t: t, watchers: make([]sighting, count)}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	run := func(watch func(context.Context) error) {
		running.Go(func() {
			if err := watch(t.Context()); t.Context().Err() == nil {
				t.Errorf("a watch has ended: %v", err)
			}
		})
	}
	nodes := []string{c.Nodes[0].HTTP, c.Nodes[1].HTTP, c.Nodes[2].HTTP}
	choices := [][]string{{c.Front}, nodes, nodes[:1], nodes[1:2], nodes[2:]}
	inPython := map[int][]string{}
	for watcher := range count {
		urls := choices[watcher%len(choices)]
		if watcher%2 == 0 {
			inPython[watcher] = urls
			continue
		}
		run(func(ctx context.Context) error { return s.watchInGo(ctx, watcher, urls) })
	}
	run(func(ctx context.Context) error { return s.watchInPython(ctx, python, inPython) })
	return s
}

// turnWheel moves the wheel forward by some steps, and returns the number of the last one.
func turnWheel(t *testing.T, c *client.Client, steps int) (n int) {
	t.Helper()
	pace := time.NewTicker(25 * time.Millisecond)
	defer pace.Stop()
	for range steps {
		<-pace.C
		counter, err := c.Get(t.Context(), wheel+checker.WheelCounter)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			t.Fatal(err)
		}
		n, _ = strconv.Atoi(counter.Value) // 0 before the first step
		n++
		put, deleted, lease := checker.WheelStep(wheel, n)
		ops := []client.Op{client.If(wheel+checker.WheelCounter, counter.ETag), client.Delete(deleted)}
		for _, key := range put {
			ops = append(ops, client.Put(key, strconv.Itoa(n), 0))
		}
		if lease != "" {
			ops = append(ops, client.Put(lease, strconv.Itoa(n), time.Second))
		}
		if _, err := c.Do(t.Context(), ops...); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

// restoreBackup replaces the cluster by one from the file that Process.Backup has written.
func restoreBackup(t *testing.T, c *harness.Cluster) {
	t.Helper()
	for _, p := range c.Nodes {
		p.Kill()
		if err := os.RemoveAll(p.Dir); err != nil {
			t.Fatal(err)
		}
	}
	first := c.Nodes[0]
	if out, err := first.Command("restore", filepath.Join(filepath.Dir(first.Dir), "backup")); err != nil {
		t.Fatalf("restore: %v: %s", err, out)
	}
	for _, p := range c.Nodes {
		p.Start()
	}
	c.WaitReady()
}

// Watchers of both clients see only states that the cluster has had, and end with its last one. With
// DENGINE_TEST_WATCHERS=100, there are that many watchers, and a leader is killed for each ten of them.
func TestWatchersSeeOnlyRealStates(t *testing.T) {
	t.Parallel()
	python, err := harness.Find("python3")
	if err != nil {
		harness.Skip(t, err)
	}
	count, _ := strconv.Atoi(os.Getenv("DENGINE_TEST_WATCHERS"))
	count = max(10, count)
	c := harness.Start(t, harness.Options{Faults: true, NodeArgs: []string{
		"--log-store", "bolt", // the store wal still finds compacted entries in its newest file, and would send no snapshot
		"--snapshot-threshold", "20", "--snapshot-interval", "200ms", "--trailing-logs", "20",
	}})
	writer, err := client.New(client.Config{URLs: []string{c.Front}, Timeout: harness.Patience})
	if err != nil {
		t.Fatal(err)
	}
	s := startWatchers(t, c, python, count)
	awaitStep := func(n int) { s.await(fmt.Sprint("step ", n), func(last sighting) bool { return last.steps == n }) }
	awaitStep(turnWheel(t, writer, 10))
	c.Leader().Backup()

	for range count / 10 {
		leader := c.Leader()
		turnWheel(t, writer, 15)
		var killing sync.WaitGroup
		killing.Go(leader.Kill)
		turnWheel(t, writer, 15)
		killing.Wait()
		leader.Start()
		c.WaitReady()
	}

	follower := c.Followers()[0]
	awaitStep(turnWheel(t, writer, 1))
	follower.Kill()
	missed := logStatus(c, c.Leader()).Last
	harness.Until(t, "both other nodes to drop the entries that the follower lacks", func() bool {
		turnWheel(t, writer, 10)
		return !slices.ContainsFunc(c.Nodes, func(p *harness.Process) bool { return p != follower && logStatus(c, p).First <= missed+1 })
	})
	tooOld := s.tooOld.Load()
	follower.Start()
	awaitStep(turnWheel(t, writer, 10))
	if s.tooOld.Load() == tooOld {
		t.Error("no watcher has got too_old from the node that installed a snapshot")
	}

	s.isRestored.Store(true)
	restoreBackup(t, c)
	last := turnWheel(t, writer, 10)
	final := map[string]string{}
	harness.Until(t, "all leases to expire", func() bool {
		clear(final)
		for it, err := range writer.List(t.Context(), wheel) {
			if err != nil {
				t.Fatal(err)
			}
			final[it.Key] = it.Value
		}
		return !strings.Contains(fmt.Sprint(final), "lease")
	})
	s.await(fmt.Sprint(final), func(last sighting) bool { return maps.Equal(last.values, final) })
	s.mu.Lock()
	defer s.mu.Unlock()
	t.Logf("%d watchers have seen %d states up to step %d of the restored cluster; those in Go got too_old %d times",
		count, s.count, last, s.tooOld.Load())
}

// logStatus returns the indexes of a node's log, or zeros if the node does not respond.
func logStatus(c *harness.Cluster, p *harness.Process) (log struct{ First, Last uint64 }) {
	status := struct{ Log any }{&log}
	_ = c.Ask(p, "/status", harness.Patience, &status)
	return log
}

// BenchmarkOneChange measures what a change among 100,000 keys costs a watcher and the node, next to a
// full list. Run it with -benchtime 2000x.
func BenchmarkOneChange(b *testing.B) {
	c := harness.Start(b, harness.Options{Nodes: 1, NoLB: true, Keys: 100_000})
	p := c.Nodes[0]
	list := "http://" + p.HTTP + "/kv?prefix=filling/&limit=1000"
	var page struct {
		Items         []struct{}
		Cursor, Since string
		More          bool
	}
	received := 0
	read := func(query string) {
		a := c.Do("GET", list+query, "")
		page.Cursor = ""
		if err := json.Unmarshal([]byte(a.Body), &page); err != nil || a.Status != http.StatusOK {
			b.Fatalf("%s: got %.200s, %v", query, a.Body, err)
		}
		var head strings.Builder
		_ = a.Header.Write(&head) // a builder never fails
		received += len("HTTP/1.1 200 OK\r\n\r\n") + head.Len() + len(a.Body)
	}
	// measure returns the node's CPU time in µs, and the received bytes, for one of several runs.
	measure := func(runs int, run func()) (cpu, bytes float64) {
		before, errBefore := c.Metric(p, "process_cpu_seconds_total")
		received = 0
		for range runs {
			run()
		}
		after, errAfter := c.Metric(p, "process_cpu_seconds_total")
		if err := errors.Join(errBefore, errAfter); err != nil {
			b.Fatal(err)
		}
		return 1e6 * (after - before) / float64(runs), float64(received) / float64(runs)
	}
	listCPU, listBytes := measure(10, func() {
		for read(""); page.Cursor != ""; {
			read("&cursor=" + page.Cursor)
		}
	})
	for read("&since="); page.More; {
		read("&since=" + page.Since)
	}
	write := func() { c.Do("PUT", "http://"+p.HTTP+"/kv/filling/00054321", strings.Repeat("v", 84)) }
	writeCPU, _ := measure(b.N, write)
	read("&since=" + page.Since)
	changeCPU, changeBytes := measure(b.N, func() {
		var writing sync.WaitGroup
		writing.Go(write)
		read("&wait=25s&since=" + page.Since)
		writing.Wait()
		if len(page.Items) != 1 {
			b.Fatalf("got %d changes, want 1", len(page.Items))
		}
	})
	b.ReportMetric(listCPU, "list-µs")
	b.ReportMetric(listBytes, "list-B")
	b.ReportMetric(writeCPU, "write-µs")
	b.ReportMetric(changeCPU, "write+change-µs")
	b.ReportMetric(changeBytes, "change-B")
}
