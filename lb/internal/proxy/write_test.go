package proxy

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/http/http1"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/traffic"
	"github.com/dengine/dengine/lb/internal/upstream"
)

// fakeNumbers is a numberer that counts from 1.
type fakeNumbers struct {
	current, last uint64
	isOld         bool
	noSession     bool
}

func (f *fakeNumbers) acquire(time.Time) waitResult {
	if f.current == 0 && !f.noSession {
		f.last++
		f.current = f.last
	}
	return waitReady
}

func (f *fakeNumbers) number() (string, uint64) { return "session", f.current }
func (f *fakeNumbers) fromOldCluster() bool     { return f.isOld }
func (f *fakeNumbers) markExpired()             {}
func (f *fakeNumbers) release()                 { f.current, f.isOld = 0, false }

// An event is something that can happen to a write: the result of an attempt, or a change to the cluster.
type event struct {
	name    string
	attempt retry.Attempt
	change  func(*writeRun)

	mayExecute  bool
	needsNumber bool // a backend can only respond like this to a numbered write
}

func response(status int, outcome protocol.Outcome, a retry.Attempt) retry.Attempt {
	a.Kind, a.Sent, a.Status, a.Outcome = retry.Responded, true, status, outcome
	return a
}

var (
	applied  = event{name: "applied", attempt: response(200, "", retry.Attempt{Decided: true}), mayExecute: true}
	refused  = event{name: "refused", attempt: retry.Attempt{Kind: retry.Unreachable}}
	stale    = event{name: "stale", attempt: retry.Attempt{Kind: retry.Broken, Reused: true}}
	broken   = event{name: "broken", attempt: retry.Attempt{Kind: retry.Broken, Sent: true, Reused: true}, mayExecute: true}
	timedOut = event{name: "timedOut", attempt: retry.Attempt{Kind: retry.TimedOut, Sent: true}, mayExecute: true}
	rejected = event{name: "rejected", attempt: response(503, protocol.NotApplied, retry.Attempt{Unready: true})}
	unknown  = event{name: "unknown", attempt: response(504, protocol.OutcomeUnknown, retry.Attempt{}), mayExecute: true}

	partlyApplied = event{
		name: "partlyApplied", attempt: response(200, protocol.NotApplied, retry.Attempt{Decided: true}), mayExecute: true,
	}
	expired = event{
		name: "expired", attempt: response(409, protocol.OutcomeUnknown, retry.Attempt{SessionExpired: true}), needsNumber: true,
	}
	declined = event{
		name: "declined", attempt: response(421, protocol.NotApplied, retry.Attempt{Declined: true}), needsNumber: true,
	}
	withdrawn = event{
		name: "withdrawn", attempt: response(421, protocol.NotApplied, retry.Attempt{Declined: true, Decided: true}), needsNumber: true,
	}

	newLeader   = event{name: "newLeader", change: func(r *writeRun) { r.elect(true) }}
	plainLeader = event{name: "plainLeader", change: func(r *writeRun) { r.elect(false) }} // does not deduplicate
	newCluster  = event{name: "newCluster", change: (*writeRun).replaceCluster}
	newSession  = event{name: "newSession", change: func(r *writeRun) { r.numbers.noSession = false }}
	tooLate     = event{name: "tooLate", change: func(r *writeRun) { r.policy.holdDeadline = time.Time{} }}
)

// A writeRun plays the part of the exchange for a writePolicy.
type writeRun struct {
	policy  writePolicy
	numbers fakeNumbers
	view    *routing.View
	verdict retry.Verdict
	done    bool
}

func newWriteRun(line string, body bodyShape) *writeRun { return startWriteRun(newHead(line), body) }

// newKeyedRun is like newWriteRun, but the write has an Idempotency-Key and the balancer has no session.
func newKeyedRun(line string, body bodyShape) *writeRun {
	head := newHead(line)
	head.Fields = []http1.Field{{Name: []byte(protocol.HeaderIdempotencyKey), Value: []byte("k")}}
	r := startWriteRun(head, body)
	r.numbers.noSession = true
	return r
}

func startWriteRun(head *http1.Head, body bodyShape) *writeRun {
	settings := &Settings{BackendTimeout: time.Hour, HoldTimeout: time.Hour}
	req := newRequest(head, body, &routing.View{IsDengine: true}, settings)

	r := &writeRun{view: new(routing.View), verdict: retry.Hold}
	r.policy.start(req, &r.numbers, new(traffic.Traffic))
	r.elect(true)
	return r
}

func (r *writeRun) elect(deduplicates bool) {
	leader := routing.Node{Report: healthcheck.Report{Deduplicates: deduplicates}, Backend: &routing.Backend{Pool: new(pool.Pool)}}
	r.view = &routing.View{Nodes: []routing.Node{leader}, Cluster: r.view.Cluster, Term: r.view.Term + 1, LeaderEpoch: r.view.LeaderEpoch + 1}
}

func (r *writeRun) replaceCluster() {
	r.numbers.isOld = r.numbers.current != 0
	r.view.Cluster += "'"
}

// begin returns the order for the next attempt, or false if the write is held.
func (r *writeRun) begin() (upstream.Order, bool) {
	backend := r.policy.tried.backend
	if r.verdict != retry.RetrySame {
		backend = r.policy.pick(r.view)
	}
	if backend == nil {
		return upstream.Order{}, false
	}

	order, waited := r.policy.begin(backend)
	return order, waited == waitReady
}

// end ends an attempt with e.
func (r *writeRun) end(order upstream.Order, e event) {
	result := upstream.Result{Attempt: e.attempt, Backend: order.Backend, Start: order.Start}
	result.Decided = result.Decided && order.Sequence != 0
	r.verdict = r.policy.next(result)
	r.done = r.verdict == retry.Forward || r.verdict == retry.Fail
}

// play returns a transcript of events. It has the number of each attempt, which is 0 if it has none, and then
// how the write ended.
func (r *writeRun) play(events []event) (got string) {
	for _, e := range events {
		if e.change != nil {
			e.change(r)
			continue
		}
		order, ok := r.begin()
		if !ok {
			got += "held"
			break
		}
		if order.Withdraw {
			got += "withdraw "
		}
		got += fmt.Sprint(order.Sequence, " ")
		r.end(order, e)
	}

	got += map[retry.Verdict]string{retry.Forward: "forwarded", retry.Fail: "failed"}[r.verdict]
	if r.policy.summary().inDoubt {
		got += " in doubt"
	}
	return got
}

func TestWriteKeepsItsNumberWhileInDoubt(t *testing.T) {
	t.Parallel()
	const key, batch, route = "PUT /kv/a", "POST /kv/batch", "POST /orders"

	for _, tt := range []struct {
		line   string
		events []event
		want   string
	}{
		{key, []event{applied}, "1 forwarded"},
		{key, []event{stale, applied}, "1 1 forwarded"},
		{key, []event{refused, rejected, applied}, "1 2 3 forwarded"},
		{key, []event{expired, applied}, "1 2 forwarded"},
		{key, []event{broken, refused, rejected, newLeader, applied}, "1 1 1 1 forwarded"},
		{key, []event{timedOut, unknown, applied}, "1 1 1 forwarded"},
		{key, []event{broken, expired}, "1 1 failed in doubt"},
		{key, []event{broken, tooLate, rejected}, "1 1 failed in doubt"},
		{key, []event{tooLate, broken, applied}, "1 1 forwarded"},
		{key, []event{tooLate, timedOut}, "1 failed in doubt"},
		{key, []event{broken, plainLeader, applied}, "1 held in doubt"},
		{key, []event{broken, plainLeader, newLeader, applied}, "1 1 forwarded"},
		{key, []event{broken, newCluster, applied}, "1 held in doubt"},
		{key, []event{refused, plainLeader, broken}, "1 0 failed in doubt"},
		{batch, []event{partlyApplied}, "1 forwarded"},
		{batch, []event{broken, applied}, "1 1 forwarded"},
		{batch, []event{broken, partlyApplied}, "1 1 forwarded in doubt"},
		{route, []event{declined, applied}, "1 0 forwarded"},
		{route, []event{declined, broken}, "1 0 failed in doubt"},
		{route, []event{broken, declined, withdrawn, applied}, "1 1 withdraw 1 0 forwarded"},
		{route, []event{broken, declined, declined}, "1 1 withdraw 1 failed in doubt"},
		{route, []event{broken, broken, newLeader, applied}, "1 1 1 forwarded"},
		{route, []event{broken, newLeader, broken}, "1 1 failed in doubt"},
	} {
		if got := newWriteRun(tt.line, bodyShape{}).play(tt.events); got != tt.want {
			t.Errorf("%s after %s: got %q, want %q", tt.line, names(tt.events), got, tt.want)
		}
	}
}

// For every sequence of up to five events, an attempt that follows one that may have been executed must
// have the same number, or the same key and no number, and go to a leader of the same cluster that deduplicates.
func TestNoSequenceOfEventsExecutesWriteTwice(t *testing.T) {
	t.Parallel()
	all := []event{
		applied, refused, stale, broken, timedOut, rejected, unknown, expired, declined, withdrawn,
		newLeader, plainLeader, newCluster, newSession, tooLate,
	}

	for _, tt := range []struct {
		line  string
		body  bodyShape
		start func(string, bodyShape) *writeRun
	}{
		{"PUT /kv/a", bodyShape{}, newWriteRun},
		{"PUT /kv/a", bodyShape{isStreamed: true}, newWriteRun},
		{"POST /orders", bodyShape{}, newWriteRun},
		{"PUT /kv/a", bodyShape{}, newKeyedRun},
		{"PUT /kv/a", bodyShape{isStreamed: true}, newKeyedRun},
		{"POST /orders", bodyShape{}, newKeyedRun},
	} {
		var explore func(events []event)
		explore = func(events []event) {
			continues, err := checkWrite(tt.start(tt.line, tt.body), events)
			if err != nil {
				t.Fatalf("%s with %+v after %s: %v", tt.line, tt.body, names(events), err)
			}
			if continues && len(events) < 5 {
				for _, e := range all {
					explore(append(events, e))
				}
			}
		}
		explore(nil)
	}
}

// checkWrite plays events, and reports whether more can follow.
func checkWrite(r *writeRun, events []event) (continues bool, err error) {
	var executed *upstream.Order // the first attempt that may have been executed
	var executedIn string
	for _, e := range events {
		if e.change != nil {
			e.change(r)
			continue
		}

		order, ok := r.begin()
		isImpossible := (e.needsNumber && order.Sequence == 0) || (e.name == withdrawn.name && !order.Withdraw)
		switch {
		case !ok:
			return false, nil
		case executed == nil:
		case (order.Sequence == 0 && !r.policy.req.hasKey) || order.Sequence != executed.Sequence:
			return false, fmt.Errorf("sent with number %d after it may have been executed with number %d", order.Sequence, executed.Sequence)
		case r.view.Cluster != executedIn:
			return false, errors.New("replayed in another cluster")
		case !r.view.Deduplicates(order.Backend):
			return false, errors.New("replayed on a leader that does not deduplicate")
		}
		if isImpossible {
			return false, nil
		}

		r.end(order, e)
		switch {
		case e.name == withdrawn.name:
			executed = nil
		case e.mayExecute && executed == nil:
			executed, executedIn = &order, r.view.Cluster
		}
		if executed != nil && e.name != applied.name && !r.policy.summary().inDoubt {
			return false, errors.New("it may have been executed, but is not in doubt")
		}
	}
	return !r.done, nil
}

func names(events []event) (list []string) {
	for _, e := range events {
		list = append(list, e.name)
	}
	return list
}
