package pool

import (
	"cmp"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/dengine/dengine/lb/internal/httpmsg"
	"go.uber.org/zap"
)

func TestPrivateConnectionIsClosedBeforeItsSlotIsReused(t *testing.T) {
	t.Parallel()
	for name, waitsFirst := range map[string]bool{"while it is idle": false, "when it is returned": true} {
		p := newTestPool(idleBackend(t), testLimits(1))
		t.Cleanup(p.Close)
		private := mustGet(t, p)
		private.Owner = "another client"

		if !waitsFirst {
			p.Put(private)
		}
		var next *Conn
		done := make(chan error)
		go func() {
			var err error
			next, err = p.Get(t.Context(), Want{}, time.Now().Add(time.Minute))
			done <- err
		}()
		if waitsFirst {
			p.awaitWaiters(t, 1)
			p.Put(private)
		}
		if err := <-done; err != nil {
			t.Fatalf("%s: Get: %v", name, err)
		}

		if _, err := private.Write([]byte("x")); !errors.Is(err, net.ErrClosed) {
			t.Errorf("%s: writing to the private connection returned %v, want it to be closed", name, err)
		}
		if got := p.Size(); got != 1 {
			t.Errorf("%s: %d connections are open, want 1", name, got)
		}
		p.Drop(next)
	}
}

func TestIdlePrivateConnectionAllowsAnotherDial(t *testing.T) {
	t.Parallel()
	limits := Limits{Open: 10 * maxDials, IdleTimeout: time.Hour, SafeIdleTime: time.Hour, BufferSize: 4096}
	dials := make(chan func(), limits.Open) // dials do not start until the test runs them
	p := New(idleBackend(t), limits, func(run func()) { dials <- run }, zap.NewNop())
	defer p.Close()

	var first chan connOrError
	for range 2 * maxDials {
		_, wait, _ := p.getOrQueue(Want{})
		first = cmp.Or(first, wait)
	}
	dial := <-dials
	dial()
	conn := (<-first).conn
	conn.Owner = "a client"
	p.Put(conn)

	if got, want := len(dials), maxDials+1; got != want {
		t.Errorf("%d dials are in flight, want %d", got, want)
	}
}

func TestPrivateConnectionIsKeptWhileItIsSafeToUse(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		announced, idle time.Duration
		kept            bool
	}{
		{0, 59 * time.Minute, true},
		{0, time.Hour, false},
		{time.Hour, 30 * time.Minute, false},
		{6 * time.Hour, 2 * time.Hour, true},
		{100 * time.Hour, 5 * time.Hour, false},
	} {
		limits := testLimits(1)
		limits.SafeIdleTime, limits.IdleTimeout = time.Hour, 10*time.Hour
		p := newTestPool(idleBackend(t), limits)
		t.Cleanup(p.Close)

		conn := mustGet(t, p)
		conn.Owner = "a client"
		conn.RecordResponse(&httpmsg.Response{IdleTimeout: tt.announced})
		conn.answered = conn.answered.Add(-tt.idle)
		p.Put(conn)
		p.mu.Lock()
		conn.idleSince = conn.answered
		p.mu.Unlock()

		p.expirePrivate()
		if kept := p.Size() == 1; kept != tt.kept {
			t.Errorf("case %+v: connection kept = %v", tt, kept)
		}
	}
}
