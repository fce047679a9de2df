package proxy

import (
	"testing"

	"github.com/dengine/dengine/lb/internal/pool"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/upstream"
)

func TestChoiceOfMux(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		line     string
		others   int64 // requests in flight
		wasHeld  bool
		sequence uint64
		failures int
		want     string
	}{
		{line: "GET /kv/a"},
		{line: "GET /kv/a", others: 1, want: "read"},
		{line: "GET /kv/a", wasHeld: true, want: "read"},
		{line: "GET /kv?prefix=a", others: 1},
		{line: "PUT /kv/a", sequence: 1},
		{line: "PUT /kv/a", others: 1},
		{line: "PUT /kv/a", others: 1, sequence: 1, want: "write"},
		{line: "PUT /kv/a", wasHeld: true, sequence: 1, failures: 1, want: "write"},
		{line: "PUT /kv/a", wasHeld: true, sequence: 1, failures: 2},
		{line: "POST /kv/batch", others: 1, sequence: 1},
		{line: "POST /orders", others: 1, sequence: 1},
	} {
		req := newRequest(newHead(tt.line), bodyShape{}, &routing.View{IsDengine: true}, &Settings{MuxThreshold: 2})
		backend := &routing.Backend{Pool: new(pool.Pool)}
		backend.InFlight.Store(tt.others)

		chosen := chooseMux(req, &upstream.Order{Backend: backend, Sequence: tt.sequence}, tt.wasHeld, tt.failures)
		if got := map[*pool.Mux]string{&backend.Pool.ReadMux: "read", &backend.Pool.WriteMux: "write"}[chosen]; got != tt.want {
			t.Errorf("%+v: got the mux %q", tt, got)
		}
	}
}

func TestReadsBypassMuxOnlyWhileAllAreDeclined(t *testing.T) {
	t.Parallel()
	req := newRequest(newHead("GET /kv/a"), bodyShape{}, &routing.View{IsDengine: true}, &Settings{})
	order := &upstream.Order{Backend: &routing.Backend{Pool: new(pool.Pool)}}
	muxedOf1000 := func(isLarge func(i int) bool) (muxed int) {
		for i := range 1000 {
			if m := chooseMux(req, order, false, 0); m != nil {
				m.Declines.Record(isLarge(i))
				muxed++
			}
		}
		return muxed
	}

	if got := muxedOf1000(func(i int) bool { return i%3 == 1 }); got != 1000 {
		t.Errorf("with some large values, %d reads tried the mux, want all", got)
	}
	if got := muxedOf1000(func(int) bool { return true }); got > 25 {
		t.Errorf("with only large values, %d reads tried the mux, want at most 25", got)
	}
	if got := muxedOf1000(func(int) bool { return false }); got < 938 {
		t.Errorf("once the values are small again, %d reads tried the mux, want at least 938", got)
	}
}
