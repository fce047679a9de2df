package tcpproxy

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/lb/internal/routing"
	"go.uber.org/zap"
)

// Each case ends the last session of a primary that has had it for a minute.
func TestPrimaryIsAvoidedAfterItsLastSessionEnds(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		reason          string
		backendSentLast bool
		isPostgres      bool
		want            time.Duration
	}{
		"the server closes it":               {ByBackend, true, false, 500 * time.Millisecond},
		"the client leaves after a response": {ByClient, true, false, 0},
		"PostgreSQL's client does":           {ByClient, true, true, 100 * time.Millisecond},
		"the client says goodbye":            {ByClient, false, true, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, view := newServerWithPrimary(t)
			l := &link{backend: s.reserve(view, false, nil), guard: &s.guard, isPostgres: tt.isPostgres, start: time.Now()}
			<-time.After(time.Minute)
			l.backendSentLast.Store(tt.backendSentLast)
			l.setCloseReason(tt.reason)
			s.release(l)

			start := time.Now()
			for s.reserve(view, false, nil) == nil && time.Since(start) < time.Minute {
				<-time.After(time.Millisecond)
			}
			if got := time.Since(start); got != tt.want {
				t.Errorf("%s: the next client waited %v, want %v", name, got, tt.want)
			}
		})
	}
}

func TestCheckOnClientPortCutsWaitShort(t *testing.T) {
	t.Parallel()
	checks := 0
	g := shutdownGuard{confirm: func(*routing.Backend) <-chan struct{} {
		checks++
		return make(chan struct{})
	}}
	be := &routing.Backend{Address: routing.Address{HTTP: "redis:6379", Health: "https://redis:6379"}}
	now := time.Now()
	expect := func(when string, wantWait time.Duration, wantChecks int) {
		t.Helper()
		until, alive := g.holdBack(be, now)
		if got := until.Sub(now); got != wantWait {
			t.Errorf("%s: data is held for up to %v, want %v", when, got, wantWait)
		}
		if got, want := alive != nil, wantWait > 0; got != want {
			t.Errorf("%s: a check can end the wait = %t, want %t", when, got, want)
		}
		if checks != wantChecks {
			t.Errorf("%s: %d checks so far, want %d", when, checks, wantChecks)
		}
		if g.avoids(be, now) {
			t.Errorf("%s: the backend gets no connections", when)
		}
	}

	expect("at first", 0, 0)
	g.recordClose(be, now)
	expect("after a close", 100*time.Millisecond, 1)
	expect("for a second client", 100*time.Millisecond, 1)
	g.recordClose(be, now)
	expect("after another close", 100*time.Millisecond, 2)
	g.avoid(be, now)
	expect("after the last close", 500*time.Millisecond, 3)
	now = now.Add(500 * time.Millisecond)
	expect("half a second later", 0, 3)
}

// newServerWithPrimary returns a Server, and a View in which its only backend leads.
func newServerWithPrimary(t *testing.T) (*Server, *routing.View) {
	t.Helper()
	registry := routing.New(t.Context(), routing.Config{Backends: []routing.Address{{HTTP: "a"}}}, zap.NewNop())
	s := New(t.Context(), registry, Settings{BackendConns: 10}, nil, nil, nil, zap.NewNop())
	return s, &routing.View{Nodes: registry.View().Nodes}
}
