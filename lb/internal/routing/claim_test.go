package routing

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// Each history lists the results of health checks, after which b must be the leader.
func TestRestartedPrimaryDoesNotDisplaceHealthyOne(t *testing.T) {
	t.Parallel()
	for name, history := range map[string]string{
		"restart":                      "a=primary b=replica a=neither b=primary a=primary",
		"restart of the whole host":    "a=primary b=replica a=refused b=primary a=neither a=primary",
		"restart without replica path": "a=primary b=neither a=neither b=primary a=primary",
		"restart with only /primary":   "a=primary b=follower a=follower b=primary a=primary",
		"restart before the promotion": "a=primary b=replica a=neither a=primary b=primary",
		"replica restarts as primary":  "a=replica b=primary a=refused a=neither a=primary",
		"new backend is a primary":     "b=primary a=primary",
		"two restarts":                 "c=primary b=primary c=neither a=primary",
		"resumes after a pause":        "a=primary b=replica a=silent b=primary a=primary",

		"promotion":                      "a=primary b=replica b=primary",
		"promotion without replica path": "a=primary b=neither b=primary",
		"promotion after a failed check": "a=primary b=replica b=neither b=primary",
		"promotion after a demotion":     "b=primary a=replica b=neither a=primary b=replica b=primary",
		"incumbent steps down":           "b=primary a=neither b=neither a=primary b=primary a=neither",
		"incumbent pauses":               "b=primary a=neither b=neither a=primary b=primary a=silent a=primary",
	} {
		cfg := threeBackends()
		cfg.Checks.PrimaryPath = healthcheck.PathPrimary
		r := New(t.Context(), cfg, zap.NewNop())
		for event := range strings.FieldsSeq(history) {
			r.play(event)
		}

		v := r.View()
		if got := v.Leader().Name(); got != "b" {
			t.Errorf("%s: leader = %q, want b", name, got)
		}
		if v.MustClose(r.backends[1], arbiter.Writing) != "" {
			t.Errorf("%s: the connections to b would be closed", name)
		}
	}
}

// The balancer has never seen a as the primary, because it started after the failover.
func TestPrimaryThatLoadsItsDataFirstDoesNotDisplaceHealthyOne(t *testing.T) {
	t.Parallel()
	for history, want := range map[string]string{
		"b=primary a=refused a=neither a=primary":           "b",
		"b=primary a=neither a=primary":                     "b",
		"b=primary a=neither b=refused a=primary":           "a",
		"b=primary a=neither a=replica a=neither a=primary": "a",
	} {
		cfg := threeBackends()
		cfg.Checks.PrimarySend = `INFO\r\n`
		cfg.Checks.ReplicaMatch = []string{"^role:slave"}
		r := New(t.Context(), cfg, zap.NewNop())
		for event := range strings.FieldsSeq(history) {
			r.play(event)
		}

		if got := r.View().Leader().Name(); got != want {
			t.Errorf("%s: leader = %q, want %s", history, got, want)
		}
	}
}

func TestSupersededPrimaryIsNotAReader(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		replicaPath, history string
		want                 []int
	}{
		{"/replica", "a=primary b=replica b=primary", []int{1}},
		{"/replica", "a=primary b=replica a=refused b=primary a=primary", []int{1}},
		{"/replica", "b=primary c=replica a=refused a=primary", []int{1, 2}},
		{"/replica", "a=primary b=replica b=primary a=replica", []int{0, 1}},
		{"/replica", "b=primary a=primary", []int{0, 1}},
		{"", "b=primary a=primary", []int{1}},
	} {
		cfg := threeBackends()
		cfg.Checks.PrimaryPath = healthcheck.PathPrimary
		cfg.Checks.ReplicaPath = tt.replicaPath
		r := New(t.Context(), cfg, zap.NewNop())
		for event := range strings.FieldsSeq(tt.history) {
			r.play(event)
		}

		if got := r.View().Readers; !slices.Equal(got, tt.want) {
			t.Errorf("%s with replica path %q: Readers = %v, want %v", tt.history, tt.replicaPath, got, tt.want)
		}
	}
}

// Each history lists the results of health checks, and the moment when a write is sent to a.
func TestOnlyNewClaimReplacesFrozenLeader(t *testing.T) {
	t.Parallel()
	for history, want := range map[string]bool{
		"a=primary b=neither write a=silent b=primary":                     true,
		"a=primary b=neither write b=primary a=silent":                     true,
		"b=primary a=neither b=neither a=primary write b=primary a=silent": true,
		"a=primary b=neither write a=silent":                               false,
		"a=primary b=neither write b=primary":                              false,
		"a=primary b=neither write b=primary a=neither":                    false,
		"a=primary b=neither write b=primary a=refused":                    false,
		"a=primary b=neither write b=primary a=reset":                      false,
		"a=primary b=refused write b=primary a=silent":                     false,
		"a=primary write a=silent b=primary":                               false,
		"a=primary b=replica b=refused write b=primary a=silent":           false,
		"a=primary b=primary write a=silent":                               false,
		"b=primary a=neither a=primary write a=silent":                     false,
		"b=primary a=neither a=primary b=silent write a=silent b=primary":  false,
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg := threeBackends()
			cfg.Checks.PrimaryPath = healthcheck.PathPrimary
			ctx, cancel := context.WithCancel(t.Context())
			cancel() // so that no ports are checked
			r := New(ctx, cfg, zap.NewNop())

			var sentAt time.Time
			for event := range strings.FieldsSeq(history) {
				<-time.After(time.Second)
				if event == "write" {
					sentAt = time.Now()
				} else {
					r.play(event)
				}
			}

			if got := r.View().IsFrozenAndReplaced(r.backends[0], sentAt); got != want {
				t.Errorf("%s: IsFrozenAndReplaced = %v, want %v", history, got, want)
			}
		})
	}
}

func TestWarningForSentTextMentionsNoPath(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	runScript(t, scriptConfig(t, "send"), zap.New(core), func(s *script) {
		for event := range strings.FieldsSeq("a=primary b=primary +3s a=primary b=primary") {
			s.do(event)
		}
	})

	warnings := logs.FilterMessageSnippet("several backends")
	if warnings.Len() != 1 {
		t.Fatalf("got %d warnings, want 1", warnings.Len())
	}
	if got := warnings.All()[0].Message; strings.Contains(got, "path") {
		t.Errorf("the warning is %q, but these checks have no path", got)
	}
}

// Each history lists the results of health checks. Those after the slash are repeated every second.
func TestOnlyCurrentClaimsCauseWarning(t *testing.T) {
	t.Parallel()
	for history, want := range map[string]int{
		"a=primary b=replica / a=primary b=primary":           1,
		"a=primary b=replica / b=primary":                     0, // a is frozen, and its checks have yet to time out
		"a=primary b=refused / b=primary":                     0, // and b has to wait for them
		"a=primary b=replica b=primary / a=replica b=primary": 0,
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg := threeBackends()
			cfg.Checks.PrimaryPath = healthcheck.PathPrimary
			ctx, cancel := context.WithCancel(t.Context())
			cancel() // so that no ports are checked
			core, logs := observer.New(zap.WarnLevel)
			r := New(ctx, cfg, zap.New(core))

			once, repeated, _ := strings.Cut(history, "/")
			for event := range strings.FieldsSeq(once + strings.Repeat(repeated+" sweep ", 6)) {
				<-time.After(300 * time.Millisecond)
				if event == "sweep" {
					r.sweep(time.Now())
				} else {
					r.play(event)
				}
			}

			if got := logs.FilterMessageSnippet("several backends").Len(); got != want {
				t.Errorf("%s: got %d warnings, want %d", history, got, want)
			}
		})
	}
}
