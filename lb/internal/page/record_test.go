package page

import (
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/lb/internal/policy"
)

func TestEventsBetweenStates(t *testing.T) {
	t.Parallel()
	nodes := func(states ...string) (out []node) {
		for i, s := range states {
			if s != "" {
				out = append(out, node{Name: fmt.Sprint("n", i+1), State: s, Reason: "why"})
			}
		}
		return out
	}

	r := record{up: make(map[string]bool)}
	before := state{}
	for i, c := range []struct {
		now  state
		want string
	}{
		{state{Nodes: nodes("unchecked", "unchecked")}, "[]"}, // the balancer has just started
		{state{Nodes: nodes("down", "unready")}, "[]"},        // and so have the nodes
		{state{Nodes: nodes("up", "up"), Leader: "n1", Since: 1, Term: 2, Gap: 9}, "[{3 leader n1  2 0 }]"},
		{state{Nodes: nodes("down", "up"), Since: 1, Term: 2}, "[{4 down n1  0 0 why}]"},
		{state{Nodes: nodes("down", "up"), Leader: "n2", Since: 4, Term: 3, Gap: 30}, "[{5 leader n2 n1 3 30 }]"},
		{state{Nodes: nodes("down", "unready"), Leader: "n2", Since: 4, Term: 3}, "[]"},
		{state{Nodes: nodes("up", "up", "up"), Leader: "n2", Since: 4, Term: 3}, "[{7 up n1  0 0 } {7 joined n3  0 0 }]"},
		{state{Nodes: nodes("", "up", "up"), Leader: "n2", Since: 4, Term: 3}, "[{8 left n1  0 0 }]"},
		{state{Nodes: nodes("", "up", "up"), Leader: "n2", Since: 8, Term: 4, Gap: 2}, "[{9 leader n2 n2 4 2 }]"},
	} {
		c.now.At = int64(i + 1)
		if got := fmt.Sprint(r.compare(before, c.now)); got != c.want {
			t.Errorf("%d: %s, want %s", i+1, got, c.want)
		}
		before = c.now
	}

	if len(r.events) != 7 {
		t.Errorf("history contains %d events, want 7", len(r.events))
	}
}

func TestSample(t *testing.T) {
	t.Parallel()
	began := time.Now()
	r := record{before: counters{at: began, held: 1}}
	now := counters{at: began.Add(time.Second), held: 3, errors: 1}
	now.operations[policy.Write], now.slowest[policy.Write] = 4, 5*time.Millisecond

	want := sample{At: now.at.UnixMilli(), Span: 1000, Writes: 4, Errors: 1, SlowestWrite: 5, Held: 2}
	if got := r.sample(now); *got != want {
		t.Errorf("%+v, want %+v", *got, want)
	}

	for range 2 * maxSamples {
		r.sample(now)
	}
	if len(r.samples) != maxSamples {
		t.Errorf("history contains %d samples, want %d", len(r.samples), maxSamples)
	}
}

// A viewer that stops reading must be disconnected without holding up the others.
func TestSlowViewerIsDropped(t *testing.T) {
	t.Parallel()
	p := &Page{viewers: make(map[*viewer]struct{})}
	slow, quick := &viewer{page: p, frames: make(chan []byte, maxFrames)}, &viewer{page: p, frames: make(chan []byte, maxFrames)}
	if !p.join(slow) || !p.join(quick) {
		t.Fatal("addViewer rejected one of the first two viewers")
	}

	for i := range maxFrames + 1 {
		p.mu.Lock()
		for w := range p.viewers {
			w.send([]byte("x"))
		}
		p.mu.Unlock()
		if _, ok := <-quick.frames; !ok {
			t.Fatalf("the fast viewer was dropped after %d messages", i)
		}
	}

	if _, here := p.viewers[slow]; here || len(p.viewers) != 1 {
		t.Error("the slow viewer was not dropped")
	}
}
