package proxy

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/retry"
)

// Without a session, every attempt has the number 0.
func TestKeyStandsInForNumber(t *testing.T) {
	t.Parallel()
	const key, txn, batch, route = "PUT /kv/a", "POST /kv/txn", "POST /kv/batch", "POST /orders"
	var (
		failedCondition = event{name: "failedCondition", attempt: response(412, protocol.NotApplied, retry.Attempt{})}
		forbidden       = event{name: "forbidden", attempt: response(403, protocol.NotApplied, retry.Attempt{})}
		addTokens       = event{name: "addTokens", change: func(r *writeRun) { r.view.Nodes[0].Tokens = true }}
	)
	after := func(d time.Duration) event {
		return event{name: d.String(), change: func(*writeRun) { time.Sleep(d) }}
	}

	for _, tt := range []struct {
		line   string
		events []event
		want   string
	}{
		{key, []event{broken, refused, rejected, newLeader, applied}, "0 0 0 0 forwarded"},
		{txn, []event{timedOut, unknown, applied}, "0 0 0 forwarded"},
		{key, []event{broken, failedCondition}, "0 0 forwarded"},
		{key, []event{broken, forbidden}, "0 0 forwarded in doubt"},
		{key, []event{broken, newSession, applied}, "0 0 forwarded"},
		{key, []event{refused, newSession, broken, after(time.Minute), applied}, "0 1 1 forwarded"},
		{key, []event{broken, after(14 * time.Second), applied}, "0 0 forwarded"},
		{key, []event{broken, after(14 * time.Second), broken, after(time.Second), applied}, "0 0 held in doubt"},
		{key, []event{refused, after(time.Minute), broken, applied}, "0 0 0 forwarded"},
		{key, []event{broken, newCluster, applied}, "0 held in doubt"},
		{key, []event{refused, newCluster, broken, applied}, "0 0 0 forwarded"},
		{key, []event{broken, newLeader, addTokens, applied}, "0 held in doubt"},
		{key, []event{broken, plainLeader, applied}, "0 held in doubt"},
		{key, []event{plainLeader, broken}, "0 failed in doubt"},
		{batch, []event{broken}, "0 failed in doubt"},
		{route, []event{broken}, "0 failed in doubt"},
	} {
		synctest.Test(t, func(t *testing.T) {
			if got := newKeyedRun(tt.line, bodyShape{}).play(tt.events); got != tt.want {
				t.Errorf("%s after %s: got %q, want %q", tt.line, names(tt.events), got, tt.want)
			}
		})
	}
}

func TestReplayUnderKeyEndsWithKeysLifetime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newKeyedRun("PUT /kv/a", bodyShape{})
		first, _ := r.begin()
		r.end(first, broken)
		want := first.Start.Add(15 * time.Second)

		time.Sleep(time.Second)
		if got, _ := r.policy.holdUntil(time.Now()); !got.Equal(want) {
			t.Errorf("the write is held until %v, want %v", got, want)
		}
		if replay, _ := r.begin(); !replay.Deadline.Equal(want) {
			t.Errorf("the replay's deadline is %v, want %v", replay.Deadline, want)
		}
	})
}
