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
