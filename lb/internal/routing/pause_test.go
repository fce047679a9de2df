package routing

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/lb/internal/routing/arbiter"
	"go.uber.org/zap"
)

// With a stand-in path, a's TCP connections are closed in each of these histories.
func TestStreamsOfOtherServiceSitOutPause(t *testing.T) {
	t.Parallel()
	for events, wantClosed := range map[string]bool{
		"a=silent b:quorum +2s":                     false,
		"a=silent b:quorum +4s":                     true,
		"a=silent b=primary +2s":                    false,
		"b=primary +4s":                             true,
		"a=silent b=silent c=silent +10s":           false,
		"a=silent b=silent c=silent +10s b=primary": false,
		"a=silent +10s b=primary +1s":               true,
	} {
		runScript(t, scriptConfig(t, "service stand-in"), zap.NewNop(), func(s *script) {
			for event := range strings.FieldsSeq("a=primary b=replica c=replica " + events) {
				s.do(event)
			}

			view := s.View()
			for use, want := range map[arbiter.Use]bool{
				arbiter.Listening: wantClosed, arbiter.Finishing: wantClosed, arbiter.Reading: true, arbiter.Writing: true,
			} {
				if got := view.MustClose(view.Nodes[0].Backend, use) != ""; got != want {
					t.Errorf("%s: use %d: closed = %v, want %v", events, use, got, want)
				}
			}
		})
	}
}
