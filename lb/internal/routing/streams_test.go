package routing

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"go.uber.org/zap"
)

func TestOnlyConsistentlySlowChecksGiveStreamsMoreTime(t *testing.T) {
	t.Parallel()
	const slow = 500 * time.Millisecond
	for name, tc := range map[string]struct {
		took []time.Duration
		want time.Duration
	}{
		"slow network": {[]time.Duration{slow, slow, slow}, 5 * time.Second},
		"one pause":    {[]time.Duration{time.Millisecond, 2 * time.Second}, 3004 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runScript(t, scriptConfig(t, "nodes"), zap.NewNop(), func(s *script) {
				s.do("a=leader@1")
				c := s.find("c")
				for _, took := range tc.took {
					o := parseResult("c", "follows-a@1")
					o.Took = took
					s.do("c=follows-a@1")
					s.observe(c, nil, o)
				}

				start := time.Now()
				for _, event := range []string{"c=candidate@1", "+1s", "a=leader@1"} {
					s.do(event)
				}
				for v := s.View(); v.MustClose(c, arbiter.Reading) == ""; v = s.View() {
					select {
					case <-v.Changed:
					case <-time.After(time.Minute):
						t.Fatal("the streams were never closed")
					}
				}

				if got := time.Since(start); got != tc.want {
					t.Errorf("streams were closed after %v, want %v", got, tc.want)
				}
			})
		})
	}
}

// Transcripts cannot show this, because they take closed readers to mean closed writers.
func TestWriteStreamGetsMoreTimeOnNodeThatShutsDown(t *testing.T) {
	t.Parallel()
	runScript(t, scriptConfig(t, "nodes"), zap.NewNop(), func(s *script) {
		for _, event := range []string{"a=leader@1", "c=follows-a@1", "c=refused", "+1s", "a=leader@1", "+6999ms"} {
			s.do(event)
		}
		c := s.find("c")
		if s.View().MustClose(c, arbiter.Reading) == "" {
			t.Error("a read's stream is still open")
		}
		if s.View().MustClose(c, arbiter.Writing) != "" {
			t.Error("a write's stream was closed early")
		}

		s.do("+1ms")
		if s.View().MustClose(c, arbiter.Writing) == "" {
			t.Error("a write's stream is still open")
		}
	})
}

func TestPausedResponseIsClosedOnlyOnNodeThatAnswers(t *testing.T) {
	t.Parallel()
	const threeSeconds = " +1s a=leader@1 +2s"
	for name, tc := range map[string]struct {
		events     string
		wantClosed bool
	}{
		"cut off":              {"c=candidate@1 +1s c=candidate@1 a=leader@1 +2s", true},
		"cut off, then frozen": {"c=candidate@1 +1s c=candidate@1 c=silent a=leader@1 +2s", false},
		"frozen":               {"c=silent" + threeSeconds, false},
		"just thawed":          {"c=silent" + threeSeconds + " c=candidate@1 +1s c=candidate@1 +1999ms", false},
		"thawed, but cut off":  {"c=silent" + threeSeconds + " c=candidate@1 +1s c=candidate@1 +2s", true},
		"stopping":             {"c=refused" + threeSeconds + " c=candidate@1 +1s c=candidate@1 +1m", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runScript(t, scriptConfig(t, "nodes"), zap.NewNop(), func(s *script) {
				for event := range strings.FieldsSeq("a=leader@1 c=follows-a@1 " + tc.events) {
					s.do(event)
				}

				c := s.find("c")
				if s.View().MustClose(c, arbiter.Reading) == "" {
					t.Error("an event stream is still open")
				}
				if got := s.View().MustClose(c, arbiter.Paused) != ""; got != tc.wantClosed {
					t.Errorf("a paused response is closed = %v, want %v", got, tc.wantClosed)
				}
			})
		})
	}
}
