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
		want            time.Duration
	}{
		"the server closes it":               {ByBackend, true, 500 * time.Millisecond},
		"the client leaves after a response": {ByClient, true, 100 * time.Millisecond},
		"the client says goodbye":            {ByClient, false, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, view := newServerWithPrimary(t)
			l := &link{backend: s.reserve(view, false, nil), guard: &s.guard, start: time.Now()}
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

// newServerWithPrimary returns a Server, and a View in which its only backend leads.
func newServerWithPrimary(t *testing.T) (*Server, *routing.View) {
	t.Helper()
	registry := routing.New(t.Context(), routing.Config{Backends: []routing.Address{{HTTP: "a"}}}, zap.NewNop())
	s := New(t.Context(), registry, Settings{BackendConns: 10}, nil, nil, nil, zap.NewNop())
	return s, &routing.View{Nodes: registry.View().Nodes}
}
