package livepage

import (
	"testing"
	"time"

	"github.com/dengine/dengine/lb/internal/retry"
	"github.com/google/go-cmp/cmp"
)

// A timeline feeds states to a history in virtual time.
type timeline struct {
	history  history
	state    state
	counters counters
	now      time.Time

	leader string
	since  int64
	gap    float64
}

// newTimeline returns a timeline in which n1 has been the leader for a second.
func newTimeline() *timeline {
	l := &timeline{now: time.UnixMilli(1_000_000)}
	l.history = history{prev: counters{at: l.now}, troubles: make(map[string]trouble)}
	l.setLeader("", 0)
	l.setLeader("n1", 5)
	l.sampleAfter(time.Second)
	return l
}

func (l *timeline) record(c *counters) {
	cur := state{At: l.now.UnixMilli(), Leader: l.leader, Since: l.since, Gap: l.gap}
	l.history.record(l.state, &cur, c)
	l.state = cur
}

// setLeader records a change of leader a millisecond later. An empty name means that there is none.
func (l *timeline) setLeader(name string, gap float64) {
	l.now = l.now.Add(time.Millisecond)
	l.leader = name
	if name != "" {
		l.since = l.now.UnixMilli()
		l.gap = gap
	}
	l.record(nil)
}

// sampleAfter lets the balancer run for d, and then takes a sample.
func (l *timeline) sampleAfter(d time.Duration) {
	end := l.now.Add(d)
	for ; l.now.Before(end); l.now = l.now.Add(pulseInterval) {
		l.history.stalls.pulse(l.now.UnixMilli())
	}

	l.now = end
	l.counters.at = l.now
	l.record(&l.counters)
}

func TestFailoverOutlastsSamples(t *testing.T) {
	t.Parallel()
	l := newTimeline()
	if l.state.Failover != nil {
		t.Fatalf("failover after finding the first leader = %+v, want none", l.state.Failover)
	}

	l.setLeader("n2", 6.5)
	l.counters.operations[retry.Write] = 10
	l.counters.slowest[retry.Write] = 298 * time.Millisecond
	l.sampleAfter(500 * time.Millisecond)
	if l.state.Failover.Settled {
		t.Error("the failover is settled while held requests may still be running")
	}
	l.sampleAfter(time.Second)

	// Later trouble has nothing to do with the failover.
	for range 2 * maxSamples {
		l.counters.errors++
		l.counters.slowest[retry.Write] = time.Second
		l.sampleAfter(time.Second)
	}

	want := &failover{From: "n1", Node: "n2", Start: l.since, End: l.since, Gap: 6.5, Settled: true, Operations: 10, SlowestWrite: 298}
	if diff := cmp.Diff(want, l.state.Failover); diff != "" {
		t.Errorf("failover mismatch (-want +got):\n%s", diff)
	}
}

func TestOutageReplacesFailoverAndCountsAllItsLosses(t *testing.T) {
	t.Parallel()
	l := newTimeline()
	l.setLeader("n2", 20)
	l.sampleAfter(time.Second)

	l.setLeader("", 0)
	start := l.now.UnixMilli()
	for range 2 * maxSamples {
		l.counters.errors++
		l.sampleAfter(time.Second)
	}

	want := &failover{From: "n2", Start: start, Errors: 2 * maxSamples, LastLoss: l.now.UnixMilli()}
	if diff := cmp.Diff(want, l.state.Failover); diff != "" {
		t.Errorf("outage mismatch (-want +got):\n%s", diff)
	}

	l.setLeader("n2", 600_001)
	want.Node, want.End, want.Gap = "n2", l.since, 600_001
	if diff := cmp.Diff(want, l.state.Failover); diff != "" {
		t.Errorf("failover mismatch (-want +got):\n%s", diff)
	}
}

func TestOutageAtStartupIsKept(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		wait   time.Duration
		errors uint64
	}{
		"long":        {wait: 2500 * time.Millisecond},
		"with errors": {wait: time.Second, errors: 1},
	} {
		l := &timeline{now: time.UnixMilli(1_000_000), history: history{troubles: make(map[string]trouble)}}
		l.setLeader("", 0)
		l.counters.errors = tt.errors
		l.sampleAfter(tt.wait)
		l.setLeader("n1", 0)
		l.sampleAfter(time.Second)

		want := event{At: l.since, Kind: "leader", Node: "n1", Gap: float64(tt.wait.Milliseconds() + 1)}
		if diff := cmp.Diff([]event{want}, l.history.events); diff != "" {
			t.Errorf("%s: events mismatch (-want +got):\n%s", name, diff)
		}
		if l.state.Failover == nil {
			t.Errorf("%s: the outage is not the last failover", name)
		}
	}
}

func TestSlowStartUnderLauncherIsOutageOnlyWithFault(t *testing.T) {
	t.Parallel()
	for name, faults := range map[string]map[string]fault{"no fault": nil, "a node is down": {"n2": {Kind: "down"}}} {
		h := history{troubles: make(map[string]trouble), hasLauncher: true}
		waiting := state{At: 1000, Launcher: &launcherStatus{Faults: faults}}
		h.record(state{}, &waiting, nil)
		started := state{At: 3500, Since: 3500, Leader: "n1", Launcher: new(launcherStatus)}
		h.record(waiting, &started, nil)

		if got, want := started.Failover != nil, faults != nil; got != want {
			t.Errorf("%s: shown as an outage = %v, want %v", name, got, want)
		}
	}
}

func TestStalledBalancerDoesNotVouchForWhatItMissed(t *testing.T) {
	t.Parallel()
	l := newTimeline()

	l.now = l.now.Add(75 * time.Second)
	l.sampleAfter(0)
	if !l.state.Outdated {
		t.Error("the first state after a stall is not marked as outdated")
	}
	if diff := cmp.Diff([]event{{At: l.state.At, Kind: "stalled", Gap: 75000}}, l.state.Events); diff != "" {
		t.Errorf("events mismatch (-want +got):\n%s", diff)
	}

	l.setLeader("n2", 3)
	l.sampleAfter(time.Second)
	if l.state.Outdated {
		t.Error("the state is still outdated a second after the stall")
	}
	if !l.state.Failover.Unobserved {
		t.Error("a failover that was found right after a stall counts as observed")
	}
}

func TestFailoverDuringShortStallIsNotMeasured(t *testing.T) {
	t.Parallel()
	for name, pulseIsFirst := range map[string]bool{"the pulse is first": true, "the state is first": false} {
		l := newTimeline()
		l.now = l.now.Add(700 * time.Millisecond)
		if pulseIsFirst {
			l.history.stalls.pulse(l.now.UnixMilli())
		}

		l.setLeader("", 0)
		if l.state.Outdated {
			t.Errorf("%s: the page is blanked, although it has not noticed the stall", name)
		}
		l.setLeader("n2", 15)
		l.sampleAfter(2 * time.Second)
		if !l.state.Failover.Unobserved {
			t.Errorf("%s: the failover counts as observed", name)
		}

		l.setLeader("n3", 15)
		if l.state.Failover.Unobserved {
			t.Errorf("%s: a later failover counts as unobserved", name)
		}
	}
}

func TestGapIncludesTimeBeforeSilentLeaderWasNoticed(t *testing.T) {
	t.Parallel()
	paused := &launcherStatus{Faults: map[string]fault{"n1": {Kind: "paused", Since: time.UnixMilli(700)}}}
	for name, tt := range map[string]struct {
		isSilent bool
		launcher *launcherStatus
		want     failover
	}{
		"crashed": {want: failover{Start: 1000, Gap: 20}},
		"frozen":  {isSilent: true, want: failover{Start: 1000, LastSeen: 600, Gap: 20, MaxGap: 400}},
		"paused":  {isSilent: true, launcher: paused, want: failover{Start: 700, Gap: 300}},
	} {
		old := node{Name: "n1", answeredAt: 600, isSilent: tt.isSilent}
		cur := state{At: 1000, Leader: "n2", Since: 1000, Gap: 20, Nodes: []node{old}, Launcher: tt.launcher}

		tt.want.From, tt.want.Node, tt.want.End = "n1", "n2", 1000
		if diff := cmp.Diff(&tt.want, nextFailover(state{Leader: "n1", Since: 1}, cur, "n1")); diff != "" {
			t.Errorf("%s: failover mismatch (-want +got):\n%s", name, diff)
		}
	}
}
