package livepage

import (
	"fmt"
	"testing"
	"time"

	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/google/go-cmp/cmp"
)

func TestHistoryRecordsChangesInClusterState(t *testing.T) {
	t.Parallel()
	nodes := func(states ...string) (out []node) {
		for i, s := range states {
			if s != "" {
				out = append(out, node{Name: fmt.Sprint("n", i+1), State: s, Reason: "why"})
			}
		}
		return out
	}

	h := history{troubles: make(map[string]trouble)}
	prev := state{}
	for i, c := range []struct {
		cur  state
		want []event
	}{
		// Neither the balancer nor the nodes produce events while starting up.
		{state{Nodes: nodes("unchecked", "unchecked")}, nil},
		{state{Nodes: nodes("down", "unready")}, nil},
		{
			state{Nodes: nodes("up", "up"), Leader: "n1", Since: 1, Term: 2, Gap: 9},
			[]event{{At: 3, Kind: "leader", Node: "n1", Term: 2}},
		},
		{
			state{Nodes: nodes("down", "up"), Since: 1, Term: 2},
			[]event{{At: 4, Kind: "down", Node: "n1", Reason: "why"}},
		},
		{
			state{Nodes: nodes("down", "up"), Leader: "n2", Since: 4, Term: 3, Gap: 30},
			[]event{{At: 5, Kind: "leader", Node: "n2", From: "n1", Term: 3, Gap: 30}},
		},
		{state{Nodes: nodes("down", "unready"), Leader: "n2", Since: 4, Term: 3}, nil},
		{
			state{Nodes: nodes("up", "up", "up"), Leader: "n2", Since: 4, Term: 3},
			[]event{{At: 7, Kind: "up", Node: "n1"}, {At: 7, Kind: "joined", Node: "n3"}},
		},
		{
			state{Nodes: nodes("", "up", "up"), Leader: "n2", Since: 4, Term: 3},
			[]event{{At: 8, Kind: "left", Node: "n1"}},
		},
		{
			state{Nodes: nodes("", "up", "up"), Leader: "n2", Since: 8, Term: 4, Gap: 2},
			[]event{{At: 9, Kind: "leader", Node: "n2", From: "n2", Term: 4, Gap: 2}},
		},
	} {
		c.cur.At = int64(i + 1)
		c.cur.Failover = nextFailover(prev, c.cur, h.lastLeader)
		if diff := cmp.Diff(c.want, h.addEvents(prev, c.cur)); diff != "" {
			t.Errorf("step %d: events mismatch (-want +got):\n%s", i+1, diff)
		}
		prev = c.cur
	}

	if len(h.events) != 7 {
		t.Errorf("history contains %d events, want 7", len(h.events))
	}
}

func TestCausesAreRecordedBeforeEffects(t *testing.T) {
	t.Parallel()
	h := history{troubles: make(map[string]trouble)}
	prev := state{}
	for i, cur := range []state{
		{Nodes: []node{{Name: "n1", State: "up"}}, Leader: "n1", Since: 1},
		{Nodes: []node{{Name: "n1", State: "deposed", isSilent: true}}, Leader: "n2", Since: 2},
		{Nodes: []node{{Name: "n1", State: "down", isSilent: true}}, Since: 2},
		{Nodes: []node{{Name: "n1", State: "unready"}}, Since: 2},
		{Nodes: []node{{Name: "n1", State: "unready"}}, Leader: "n2", Since: 5},
		{Nodes: []node{{Name: "n1", State: "up"}}, Leader: "n2", Since: 5},
	} {
		cur.At = int64(i + 1)
		h.addEvents(prev, cur)
		prev = cur
	}

	var got []string
	for _, e := range h.events {
		got = append(got, e.Node+" "+e.Kind)
	}
	if diff := cmp.Diff([]string{"n1 leader", "n1 silent", "n2 leader", "n1 up", "n2 leader"}, got); diff != "" {
		t.Errorf("events mismatch (-want +got):\n%s", diff)
	}
}

func TestPauseIsShownUntilChecksHaveSeenItEnd(t *testing.T) {
	t.Parallel()
	var memory faultMemory
	for i, step := range []struct {
		at                    int64
		reported, state, want string
	}{
		{1000, "paused", "down", "paused"},
		{5000, "", "down", "paused"},
		{5010, "", "deposed", "paused"},
		{5020, "", "up", ""},
		{5030, "", "down", ""},

		{6000, "cut_off", "down", "cut_off"},
		{7000, "", "down", "cut_off"},
		{9000, "", "down", ""}, // it is really down

		{10000, "paused", "down", "paused"},
		{10010, "down", "down", "down"},
		{10020, "", "down", ""},
	} {
		cur := state{At: step.at, Nodes: []node{{Name: "n1", State: step.state}}, Launcher: new(launcherStatus)}
		if step.reported != "" {
			cur.Launcher.Faults = map[string]fault{"n1": {Kind: step.reported}}
		}
		if got := memory.extend(cur).Faults["n1"].Kind; got != step.want {
			t.Errorf("step %d: fault = %q, want %q", i+1, got, step.want)
		}
	}
}

func TestHistoryRecordsTrafficPerInterval(t *testing.T) {
	t.Parallel()
	start := time.Now()
	h := history{prev: counters{at: start, held: 1, abandoned: 2}}
	cur := counters{at: start.Add(time.Second), held: 3, errors: 1, abandoned: 5}
	cur.operations[retry.Write], cur.slowest[retry.Write] = 4, 5*time.Millisecond

	want := sample{At: cur.at.UnixMilli(), Span: 1000, Writes: 4, Errors: 1, Abandoned: 3, SlowestWrite: 5, Held: 2}
	if diff := cmp.Diff(want, *h.addSample(cur)); diff != "" {
		t.Errorf("traffic sample mismatch (-want +got):\n%s", diff)
	}

	for range 2 * maxSamples {
		h.addSample(cur)
	}
	if len(h.samples) != maxSamples {
		t.Errorf("history contains %d samples, want %d", len(h.samples), maxSamples)
	}
}

// A viewer that stops reading must be disconnected without holding up the others.
func TestStatusPageDisconnectsSlowViewer(t *testing.T) {
	t.Parallel()
	p := &Page{viewers: make(map[*viewer]struct{})}
	slow := &viewer{page: p, frames: make(chan []byte, maxQueuedFrames)}
	fast := &viewer{page: p, frames: make(chan []byte, maxQueuedFrames)}
	if !p.addViewer(slow) || !p.addViewer(fast) {
		t.Fatal("addViewer rejected one of the first two viewers")
	}

	for i := range maxQueuedFrames + 1 {
		p.mu.Lock()
		for w := range p.viewers {
			w.send([]byte("x"))
		}
		p.mu.Unlock()
		if _, ok := <-fast.frames; !ok {
			t.Fatalf("the viewer that kept reading was disconnected after %d messages", i)
		}
	}

	if _, ok := p.viewers[slow]; ok {
		t.Error("the viewer that stopped reading was not disconnected")
	}
	if len(p.viewers) != 1 {
		t.Errorf("%d status page viewers remain, want 1", len(p.viewers))
	}
}

func TestNodeIsNotBackUntilItServes(t *testing.T) {
	t.Parallel()
	h := history{troubles: make(map[string]trouble)}
	var prev state
	for i, step := range []struct{ state, want string }{
		{"up", ""},
		{"deposed", "silent"},
		{"unready", ""},
		{"hangs", ""},
		{"suspect", ""},
		{"up", "up"},
		{"down", "down"},
		{"drained", "up"},
	} {
		n := node{Name: "n1", State: step.state, isSilent: step.state == "deposed"}
		cur := state{Kind: "dengine", Leader: "n2", Nodes: []node{n}}
		cur.At = int64(i + 1)

		var got string
		for _, e := range h.addEvents(prev, cur) {
			got += e.Kind
		}
		if got != step.want {
			t.Errorf("step %d (%s): event = %q, want %q", i+1, step.state, got, step.want)
		}
		prev = cur
	}
}
