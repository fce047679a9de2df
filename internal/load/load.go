// Package load simulates clients that read from and write to a cluster, recording latencies and
// failures. At the end, it verifies that every acknowledged write was applied exactly once. It is
// used by "dengine-up load" and the failover tests.
package load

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

	"github.com/dengine/dengine/internal/load/noretry"
)

const (
	// requestTimeout is longer than a balancer or a node holds a write.
	requestTimeout = 2 * time.Minute
	valueBytes     = 100
)

// Profile is the size of a load.
type Profile struct {
	Writers int `json:"writers"` // clients that each increment a key of their own, one request after the other
	Readers int `json:"readers"` // clients that read these keys
	Rate    int `json:"rate"`    // requests per second of all clients together; 0: no limit
	// ValueBytes is the size of the written values; 0: 100.
	ValueBytes int `json:"value_bytes,omitempty"`
	// Path has the readers send GET requests to this path instead. There must be no writers. This
	// works with any service.
	Path string `json:"path,omitempty"`
	// Token is the secret that all requests send, if the cluster requires a token.
	Token string `json:"-"`
	// Service sends the requests instead, if it is not nil. Its owner checks the data.
	Service Service `json:"-"`
}

// Service has the requests for a program with routes of its own. Each call sends one request.
type Service interface {
	Write(*noretry.Client) (noretry.Response, error)
	Read(*noretry.Client) (noretry.Response, error)
}

// Validate returns an error that names the first invalid field and its value.
func (p Profile) Validate() error {
	const maxClients = 10_000 // connections
	lacksWriters := p.Path == "" && p.Writers < 1
	switch {
	case lacksWriters || p.Writers > maxClients:
		return fmt.Errorf("%d writers: must be between 1 and %d", p.Writers, maxClients)
	case p.Readers < 0 || p.Readers > maxClients:
		return fmt.Errorf("%d readers: must be between 0 and %d", p.Readers, maxClients)
	case p.Rate < 0:
		return fmt.Errorf("rate %d: must not be negative", p.Rate)
	}
	return nil
}

// Load is a running load.
type Load struct {
	Profile
	client  noretry.Client
	prefix  string
	writers []*writer
	burst   chan struct{} // makes an idle writer send its next request immediately
	stop    chan struct{}
	ending  sync.Once
	working sync.WaitGroup

	mu          sync.Mutex
	second      Figures // since the last call of Second
	total       Figures
	lastSuccess time.Time // time of the last successful write, or of the last successful request for Path
}

// writer increments a counter. After a write with an unknown outcome, it continues with a new
// counter.
type writer struct {
	counters []*Counter                     // used only by the writer's goroutine until that has ended
	acked    atomic.Pointer[acknowledgment] // the last one, for readers
}

type acknowledgment struct {
	key   string
	count uint64
}

// KeyPrefix is the prefix of the keys that all loads write.
const KeyPrefix = "dengine-up.load-"

// Start starts clients that send requests to addr, with TLS unless encryption is nil. Stop or End
// must follow.
func Start(addr string, encryption *tls.Config, p Profile) *Load {
	l := &Load{
		Profile:     p,
		client:      noretry.Client{Addr: addr, Timeout: requestTimeout, TLS: encryption, Token: p.Token},
		lastSuccess: time.Now(),
		burst:       make(chan struct{}),
		stop:        make(chan struct{}),
		prefix:      fmt.Sprintf(KeyPrefix+"%08x-", rand.Uint32()),
	}
	for i := range p.Writers {
		w := &writer{}
		l.writers = append(l.writers, w)
		l.working.Go(func() { l.pace(i, p.Writers, l.burst, func() { l.write(i, w) }) })
	}
	read := l.read
	switch {
	case p.Service != nil:
		read = l.readService
	case p.Path != "":
		read = l.getPath
	}
	for i := range p.Readers {
		l.working.Go(func() { l.pace(i, p.Readers, nil, read) })
	}
	return l
}

// Burst makes up to n idle writers send their next write immediately, so that writes are in flight.
func (l *Load) Burst(n int) {
	for range n {
		select {
		case l.burst <- struct{}{}:
		default:
		}
	}
}

// pace calls request at the rate of one client of several, and also for each value in extra, until
// the load stops. Each client has its own fixed times, which slow and extra requests do not change.
// Otherwise, all clients would send at the same time after a stall, and the pauses between would
// look like stalls. A client does not catch up after a slow request.
func (l *Load) pace(client, clients int, extra <-chan struct{}, request func()) {
	var interval time.Duration
	if l.Rate > 0 {
		interval = time.Duration(l.Writers+l.Readers) * time.Second / time.Duration(l.Rate)
	}
	begin := time.Now().Add(time.Duration(client) * interval / time.Duration(clients))
	next := time.After(time.Until(begin))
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
		var pause time.Duration
		if interval > 0 {
			pause = interval - time.Since(begin)%interval
		}
		next = time.After(pause)
	}
}

func (l *Load) write(client int, w *writer) {
	send := func(*noretry.Client) (noretry.Response, error) { return l.increment(client, w) }
	if l.Service != nil {
		send = l.Service.Write
	}
	began := time.Now()
	resp, err := send(&l.client)
	took := time.Since(began)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.total.Writes++
	switch noretry.OutcomeOf(resp, err) {
	case noretry.Acked:
		l.noteSuccess(began.Add(took))
		l.total.Acked++
	case noretry.Unknown:
		l.total.Unknown++
	}
	l.note(request("write", took, resp, err))
}

// increment increments the counter of a writer.
func (l *Load) increment(client int, w *writer) (noretry.Response, error) {
	var c *Counter
	if n := len(w.counters); n > 0 && !w.counters[n-1].Ended {
		c = w.counters[n-1]
	} else {
		c = &Counter{Key: fmt.Sprintf("%s%d-%d", l.prefix, client, n)}
		w.counters = append(w.counters, c)
	}
	resp, err := c.Increment(&l.client, cmp.Or(l.ValueBytes, valueBytes))
	c.Note(resp, err)
	if c.Outcome == noretry.Acked {
		w.acked.Store(&acknowledgment{c.Key, c.Acked})
	}
	return resp, err
}

// readService sends a read of Profile.Service.
func (l *Load) readService() {
	began := time.Now()
	resp, err := l.Service.Read(&l.client)
	took := time.Since(began)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.note(request("read", took, resp, err))
}

// read reads the counter of a random writer, which must have at least its last acknowledged value.
func (l *Load) read() {
	acked := l.writers[rand.IntN(len(l.writers))].acked.Load()
	if acked == nil { // the writer has written nothing yet
		select {
		case <-l.stop:
		case <-time.After(10 * time.Millisecond):
		}
		return
	}
	began := time.Now()
	resp, err := l.getKey(acked.key)
	took := time.Since(began)
	l.mu.Lock()
	defer l.mu.Unlock()
	isOld := resp.OK() && number(resp.Body) < acked.count
	if err == nil && (isOld || resp.Code() == "key_not_found") {
		l.total.Stale++
	}
	l.note(request("read", took, resp, err))
}

func (l *Load) getKey(key string) (noretry.Response, error) {
	return l.client.Do(http.MethodGet, "/kv/"+key, nil, "Accept", "application/octet-stream")
}

// getPath requests Profile.Path, and counts the status of the response.
func (l *Load) getPath() {
	began := time.Now()
	resp, err := l.client.Do(http.MethodGet, l.Path, nil)
	r := Request{What: "GET", Took: time.Since(began), ID: resp.ID}
	l.mu.Lock()
	defer l.mu.Unlock()
	status := fmt.Sprintf("status %d", resp.Status)
	switch {
	case err != nil:
		r.Failed = noretry.Reason(resp, err)
	case resp.Status >= http.StatusBadRequest:
		r.Failed = status
	default:
		l.second.count("GET: "+status, 1)
		l.noteSuccess(began.Add(r.Took))
	}
	l.note(r)
}

func number(body []byte) uint64 {
	// An invalid number counts as 0, which is less than any written value.
	n, _ := strconv.ParseUint(strings.TrimRight(string(body), " "), 10, 64)
	return n
}

// noteSuccess notes the time of a success. The caller holds the lock.
func (l *Load) noteSuccess(now time.Time) {
	l.updateStall(now)
	l.lastSuccess = now
}

// updateStall updates the longest time without a success. The caller holds the lock.
func (l *Load) updateStall(now time.Time) {
	if stall := now.Sub(l.lastSuccess); stall > l.second.Stall {
		l.second.Stall = stall
		l.second.Stalled = l.lastSuccess
	}
}

// request describes a request for a key, for which noretry.Client.Do has returned resp and err.
func request(what string, took time.Duration, resp noretry.Response, err error) Request {
	r := Request{What: what, Took: took, ID: resp.ID}
	if err != nil || !resp.OK() {
		r.Failed = noretry.Reason(resp, err)
	}
	return r
}

// note counts a request. The caller holds the lock.
func (l *Load) note(r Request) {
	s := &l.second
	if r.Failed != "" {
		s.Errors++
		s.count(r.What+": "+r.Failed, 1)
	}
	s.took = append(s.took, r.Took)
	if r.Took > s.Worst.Took {
		s.Worst = r
	}
}

// Second returns the figures since the previous call.
func (l *Load) Second() Figures {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateStall(time.Now())
	s := l.second
	l.second = Figures{}
	s.summarize()
	l.total.add(s)
	return s
}

// Total returns the figures since the start, without the results of Check. The next call of Second
// then has only later requests.
func (l *Load) Total() Figures {
	l.Second()
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.total
	t.Reasons = maps.Clone(t.Reasons)
	return t
}

// End ends the load, and returns after the last response. It can be called several times.
func (l *Load) End() {
	l.ending.Do(func() { close(l.stop) })
	l.working.Wait()
	l.client.Close()
}

// Violation is a key whose value contradicts the responses to the writes.
type Violation struct {
	Key           string
	Acked         uint64 // acknowledged increments
	Value         string
	Writes        uint64 // how often the key was written, according to the cluster
	Lost, Doubled int    // increments
}

// Check compares all written keys with what read returns: the value of a key and how often it was
// written, or 0 if the key does not exist. The load must have ended.
func (l *Load) Check(read func(key string) (value string, writes uint64, err error)) (found []Violation, err error) {
	for _, w := range l.writers {
		for _, c := range w.counters {
			value, writes, err := read(c.Key)
			if err != nil {
				return found, err
			}
			if lost, doubled := c.Judge(value, writes); lost+doubled > 0 {
				found = append(found, Violation{c.Key, c.Acked, strings.TrimRight(value, " "), writes, int(lost), int(doubled)})
			}
		}
	}
	return found, nil
}

// Stop ends the load, checks the written keys, and deletes them. If the cluster does not return a
// key within the time limit, Stop returns an error, and the keys are not checked.
func (l *Load) Stop(limit time.Duration) (Figures, error) {
	l.End()
	defer l.client.Close()
	t := l.Total()
	if t.Acked == 0 { // there may be no cluster, and nothing can be lost
		limit = 0
	}
	end := time.Now().Add(limit)
	found, err := l.Check(func(key string) (string, uint64, error) {
		resp, err := l.final(key, end)
		if err == nil && resp.OK() {
			_, _ = l.client.Do(http.MethodDelete, "/kv/"+key, nil) // a key that is left does no harm
		}
		return string(resp.Body), resp.Writes, err
	})
	for _, v := range found {
		t.Lost += v.Lost
		t.Doubled += v.Doubled
	}
	if err != nil && t.Acked > 0 {
		return t, fmt.Errorf("the acknowledged writes could not be checked: %w", err)
	}
	return t, nil
}

// final returns the last value of a key. It repeats the read until the time end.
func (l *Load) final(key string, end time.Time) (noretry.Response, error) {
	for {
		resp, err := l.getKey(key)
		if err == nil && (resp.OK() || resp.Code() == "key_not_found") {
			return resp, nil
		}
		if time.Now().After(end) {
			return resp, errors.New(noretry.Reason(resp, err))
		}
		time.Sleep(100 * time.Millisecond)
	}
}
