// Package loadgen simulates clients that read from and write to a cluster, recording latencies and
// failures. At the end, it verifies that every acknowledged write was applied exactly once; see
// Counter. It is used by "dengine-up load" and the failover tests.
package loadgen

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/loadgen/noretry"
)

const (
	// requestTimeout must exceed the time for which a balancer or node can hold a write.
	requestTimeout    = 2 * time.Minute
	defaultValueBytes = 100
)

// Profile describes the load to generate.
type Profile struct {
	Writers int `json:"writers"` // clients that each increment their own key, one request at a time
	Readers int `json:"readers"` // clients that read the writers' keys
	Rate    int `json:"rate"`    // total requests per second; zero means unlimited

	// ValueBytes is the size of each value written. It defaults to 100.
	ValueBytes int `json:"value_bytes,omitempty"`
	// Path, if set, makes the readers GET this path instead of reading keys, which works with any
	// HTTP service. Writers must be zero.
	Path string `json:"path,omitempty"`
	// Token is sent with every request, for clusters that require one.
	Token string `json:"-"`
	// Service, if non-nil, replaces the built-in reads and writes. The caller is then responsible
	// for verifying the data.
	Service Service `json:"-"`
	// Spread is how many connections to keep ready for a stall; see noretry.Client.
	Spread int `json:"-"`
	// Wake, if non-nil, makes an idle writer send an extra request for each value received.
	Wake <-chan struct{} `json:"-"`
}

// A Service generates load for an application that has its own routes. Each method call sends one
// request.
type Service interface {
	Write(*noretry.Client) (noretry.Response, error)
	Read(*noretry.Client) (noretry.Response, error)
}

// Validate returns an error describing the first invalid field, if any.
func (p Profile) Validate() error {
	const maxClients = 10_000 // each client uses a connection
	missingWriters := p.Path == "" && p.Writers < 1
	switch {
	case missingWriters || p.Writers > maxClients:
		return fmt.Errorf("%d writers: must be between 1 and %d", p.Writers, maxClients)
	case p.Readers < 0 || p.Readers > maxClients:
		return fmt.Errorf("%d readers: must be between 0 and %d", p.Readers, maxClients)
	case p.Rate < 0:
		return fmt.Errorf("rate %d: must not be negative", p.Rate)
	}
	return nil
}

// Load is a running load generator.
type Load struct {
	Profile
	client   noretry.Client
	prefix   string
	writers  []*writer
	stop     chan struct{}
	stopOnce sync.Once
	wg       sync.WaitGroup

	mu          sync.Mutex
	sample      Stats // since the last call to Sample
	total       Stats
	lastSuccess time.Time // when a write (or a GET, if Path is set) last succeeded
}

// A writer repeatedly increments a counter, switching to a new one whenever the outcome of a write
// is unknown.
type writer struct {
	counters []*Counter                     // owned by the writer's goroutine until it exits
	acked    atomic.Pointer[acknowledgment] // most recent acknowledged write; checked by readers
}

type acknowledgment struct {
	key   string
	count uint64
}

// KeyPrefix is the prefix of every key written by this package.
const KeyPrefix = "dengine-up.load-"

// Start starts generating load against addr, using TLS if tlsConfig is not nil. The caller must
// eventually call Stop or StopClients.
func Start(addr string, tlsConfig *tls.Config, p Profile) *Load {
	l := &Load{
		Profile:     p,
		client:      noretry.Client{Addr: addr, Timeout: requestTimeout, TLS: tlsConfig, Token: p.Token, Spread: p.Spread},
		lastSuccess: time.Now(),
		stop:        make(chan struct{}),
		prefix:      fmt.Sprintf(KeyPrefix+"%08x-", rand.Uint32()),
	}

	for i := range p.Writers {
		w := &writer{}
		l.writers = append(l.writers, w)
		l.wg.Go(func() { l.pace(i, p.Writers, p.Wake, func() { l.write(i, w) }) })
	}

	read := l.read
	switch {
	case p.Service != nil:
		read = l.readService
	case p.Path != "":
		read = l.getPath
	}
	for i := range p.Readers {
		l.wg.Go(func() { l.pace(i, p.Readers, nil, read) })
	}
	return l
}

// pace calls request at this client's share of the total rate until the load is stopped. Each value
// received from extra triggers an additional call.
//
// Clients follow fixed, staggered schedules that are not shifted by slow or extra requests.
// Otherwise a stall would synchronise them, and the gaps between their bursts would look like
// further stalls. Ticks that are missed during a slow request are skipped.
func (l *Load) pace(client, clients int, extra <-chan struct{}, request func()) {
	var interval time.Duration
	if l.Rate > 0 {
		interval = time.Duration(l.Writers+l.Readers) * time.Second / time.Duration(l.Rate)
	}
	start := time.Now().Add(time.Duration(client) * interval / time.Duration(clients))
	next := time.After(time.Until(start))

	for {
		select {
		case <-l.stop:
		case <-extra:
		case <-next:
		}
		select {
		case <-l.stop: // takes precedence over the timer
			return
		default:
		}

		request()
		var delay time.Duration
		if interval > 0 {
			delay = interval - time.Since(start)%interval
		}
		next = time.After(delay)
	}
}

func (l *Load) write(client int, w *writer) {
	send := func(*noretry.Client) (noretry.Response, error) { return l.increment(client, w) }
	if l.Service != nil {
		send = l.Service.Write
	}

	start := time.Now()
	resp, err := send(&l.client)
	latency := time.Since(start)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.total.Writes++
	switch noretry.Classify(resp, err) {
	case noretry.Acked:
		l.recordSuccess(start.Add(latency))
		l.total.Acked++
	case noretry.Unknown:
		l.total.Unknown++
	}
	l.record(newRequest("write", latency, resp, err))
}

// increment increments w's current counter, creating a new one if necessary.
func (l *Load) increment(client int, w *writer) (noretry.Response, error) {
	var c *Counter
	if n := len(w.counters); n > 0 && !w.counters[n-1].Retired {
		c = w.counters[n-1]
	} else {
		c = &Counter{Key: fmt.Sprintf("%s%d-%d", l.prefix, client, n)}
		w.counters = append(w.counters, c)
	}

	resp, err := c.Increment(&l.client, cmp.Or(l.ValueBytes, defaultValueBytes))
	c.Record(resp, err)
	if c.Outcome == noretry.Acked {
		w.acked.Store(&acknowledgment{c.Key, c.Acked})
	}
	return resp, err
}

// readService sends one read using Profile.Service.
func (l *Load) readService() {
	start := time.Now()
	resp, err := l.Service.Read(&l.client)
	latency := time.Since(start)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.record(newRequest("read", latency, resp, err))
}

// read reads a random writer's counter. The read is counted as stale if it returns less than the
// last acknowledged value.
func (l *Load) read() {
	acked := l.writers[rand.IntN(len(l.writers))].acked.Load()
	if acked == nil { // with many slow writers, it may not have started yet
		acked = l.writers[0].acked.Load()
	}
	if acked == nil { // nothing to read yet
		select {
		case <-l.stop:
		case <-time.After(10 * time.Millisecond):
		}
		return
	}

	start := time.Now()
	resp, err := l.getKey(acked.key)
	latency := time.Since(start)

	l.mu.Lock()
	defer l.mu.Unlock()
	stale := resp.OK() && parseCount(resp.Body) < acked.count
	if err == nil && (stale || resp.Code() == "key_not_found") {
		l.total.Stale++
	}
	l.record(newRequest("read", latency, resp, err))
}

func (l *Load) getKey(key string) (noretry.Response, error) {
	return l.client.Do(http.MethodGet, "/kv/"+key, nil, "Accept", "application/octet-stream")
}

// getPath requests Profile.Path and records the response status.
func (l *Load) getPath() {
	start := time.Now()
	resp, err := l.client.Do(http.MethodGet, l.Path, nil)
	r := Request{Kind: "GET", Latency: time.Since(start), ID: resp.ID}

	l.mu.Lock()
	defer l.mu.Unlock()
	status := fmt.Sprintf("status %d", resp.Status)
	switch {
	case err != nil:
		r.Failure = noretry.Reason(resp, err)
	case resp.Status >= http.StatusBadRequest:
		r.Failure = status
	default:
		l.sample.count("GET: "+status, 1)
		l.recordSuccess(start.Add(r.Latency))
	}
	l.record(r)
}

func parseCount(body []byte) uint64 {
	// Treat an invalid number as 0, which is lower than any value we write.
	n, _ := strconv.ParseUint(strings.TrimRight(string(body), " "), 10, 64)
	return n
}

// recordSuccess ends the current stall. l.mu must be held.
func (l *Load) recordSuccess(now time.Time) {
	l.updateStall(now)
	l.lastSuccess = now
}

// updateStall records the time since the last success if it is the longest in this sample. l.mu
// must be held.
func (l *Load) updateStall(now time.Time) {
	if stall := now.Sub(l.lastSuccess); stall > l.sample.Stall {
		l.sample.Stall = stall
		l.sample.StallStart = l.lastSuccess
	}
}

// newRequest builds a Request from the result of noretry.Client.Do.
func newRequest(kind string, latency time.Duration, resp noretry.Response, err error) Request {
	r := Request{Kind: kind, Latency: latency, ID: resp.ID}
	if err != nil || !resp.OK() {
		r.Failure = noretry.Reason(resp, err)
	}
	return r
}

// record adds r to the current sample. l.mu must be held.
func (l *Load) record(r Request) {
	s := &l.sample
	if r.Failure != "" {
		s.Errors++
		s.count(r.Kind+": "+r.Failure, 1)
	}
	s.latencies = append(s.latencies, r.Latency)
	if r.Latency > s.Slowest.Latency {
		s.Slowest = r
	}
}

// Sample returns the statistics collected since the previous call.
func (l *Load) Sample() Stats {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateStall(time.Now())
	s := l.sample
	l.sample = Stats{}
	s.summarize()
	l.total.add(s)
	return s
}

// Total returns the statistics for the run so far, excluding the results of Check. It also starts a
// new sample.
func (l *Load) Total() Stats {
	l.Sample()
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.total
	t.Reasons = maps.Clone(t.Reasons)
	return t
}

// StopClients stops sending requests and waits for those in flight to complete. It is safe to call
// more than once.
func (l *Load) StopClients() {
	l.stopOnce.Do(func() { close(l.stop) })
	l.wg.Wait()
	l.client.Close()
}

// A Violation describes a key whose final value is inconsistent with the responses that its writer
// received.
type Violation struct {
	Key              string
	Acked            uint64 // acknowledged increments
	Value            string
	Writes           uint64 // number of writes to the key, according to the cluster
	Lost, Duplicated int    // number of increments lost or duplicated
}

// Check verifies every key that was written. read must return a key's value and write count, with a
// count of 0 if the key does not exist. The clients must already be stopped.
func (l *Load) Check(read func(key string) (value string, writes uint64, err error)) (violations []Violation, err error) {
	for _, w := range l.writers {
		for _, c := range w.counters {
			value, writes, err := read(c.Key)
			if err != nil {
				return violations, err
			}
			if lost, duplicated := c.Verify(value, writes); lost+duplicated > 0 {
				violations = append(violations, Violation{
					Key: c.Key, Acked: c.Acked, Value: strings.TrimRight(value, " "), Writes: writes,
					Lost: int(lost), Duplicated: int(duplicated),
				})
			}
		}
	}
	return violations, nil
}

// Stop stops the clients, then verifies and deletes the keys that they wrote. If a key cannot be
// read within timeout, Stop abandons the verification and returns an error.
func (l *Load) Stop(timeout time.Duration) (Stats, error) {
	l.StopClients()
	defer l.client.Close()
	t := l.Total()
	if t.Acked == 0 { // nothing can have been lost, and the cluster may not even exist
		timeout = 0
	}
	deadline := time.Now().Add(timeout)

	violations, err := l.Check(func(key string) (string, uint64, error) {
		resp, err := l.readFinal(key, deadline)
		if err == nil && resp.OK() {
			_, _ = l.client.Do(http.MethodDelete, "/kv/"+key, nil) // best effort
		}
		return string(resp.Body), resp.Writes, err
	})
	for _, v := range violations {
		t.Lost += v.Lost
		t.Duplicated += v.Duplicated
	}

	if err != nil && t.Acked > 0 {
		return t, fmt.Errorf("the acknowledged writes could not be checked: %w", err)
	}
	return t, nil
}

// readFinal reads a key's final value, retrying until the deadline.
func (l *Load) readFinal(key string, deadline time.Time) (noretry.Response, error) {
	for {
		resp, err := l.getKey(key)
		if err == nil && (resp.OK() || resp.Code() == "key_not_found") {
			return resp, nil
		}
		if time.Now().After(deadline) {
			return resp, errors.New(noretry.Reason(resp, err))
		}
		time.Sleep(100 * time.Millisecond)
	}
}
