package routing

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/golden"
	"go.uber.org/zap"
)

// Each paragraph of a transcript is a [script]: comments, a line of settings, and then lines of events with
// the routing that results. To add one, write the events, run the test with -update and review the rest.
// With the settings "redis", the events are those of a [redisWorld].
func TestTranscripts(t *testing.T) {
	t.Parallel()
	paths, _ := filepath.Glob("testdata/*.golden")
	if len(paths) == 0 {
		t.Fatal("found no transcripts")
	}

	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}

			var got []string
			for paragraph := range strings.SplitSeq(string(text), "\n\n") {
				got = append(got, transcribe(t, paragraph))
			}
			golden.Compare(t, path, strings.Join(got, "\n"))
		})
	}
}

// transcribe plays one paragraph, and returns it with the actual results.
func transcribe(t *testing.T, paragraph string) string {
	t.Helper()
	comments, rest, _ := strings.Cut(paragraph, "settings: ")
	settings, lines, _ := strings.Cut(rest, "\n")

	var out strings.Builder
	fmt.Fprintf(&out, "%ssettings: %s\n", comments, settings)
	runScript(t, scriptConfig(t, settings), zap.NewNop(), func(s *script) {
		do := s.do
		if settings == "redis" {
			w := redisWorld{order: "abcd"}
			w.setUp()
			do = func(event string) { w.step(s, event, nil) }
		}

		for line := range strings.Lines(lines) {
			events, _, _ := strings.Cut(line, "->")
			for event := range strings.FieldsSeq(events) {
				do(event)
			}
			fmt.Fprintf(&out, "%-52s -> %s\n", strings.TrimSpace(events), s.describe())
		}
	})
	return out.String()
}
