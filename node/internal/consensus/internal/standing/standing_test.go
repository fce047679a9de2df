package standing

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestDocumentedTableMatchesCode(t *testing.T) {
	page, err := os.ReadFile("../../../../../docs/internals/consensus.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## What a node may do\n")
	section, _, _ = strings.Cut(section, "\n## ")

	documented := make(map[string]string)
	for _, row := range regexp.MustCompile("(?m)^\\| `(\\w+)` \\|.*\\| (.*) \\|$").FindAllStringSubmatch(section, -1) {
		documented[row[1]] = row[2]
	}

	want := make(map[string]string)
	for _, d := range duties {
		var names []string
		for _, cause := range d.blockers {
			names = append(names, fmt.Sprint(cause))
		}
		want[d.name] = strings.Join(names, ", ")
	}
	if diff := cmp.Diff(want, documented); diff != "" {
		t.Errorf("table in consensus.md (-code +page):\n%s", diff)
	}
}

func TestEveryCauseBlocksSomeDuty(t *testing.T) {
	var blockers []Cause
	for _, d := range duties {
		blockers = append(blockers, d.blockers...)
	}
	for c := range Cause(len(causes)) {
		if !slices.Contains(blockers, c) {
			t.Errorf("cause %d (%s) blocks no duty", c, c)
		}
	}
}

func TestSetReportsOnlyChanges(t *testing.T) {
	var s *Standing
	var seen []string
	s = New(func(Cause, string) { seen = append(seen, s.Reason(Serve)) })

	for _, reason := range []string{"", "first", "second", "", ""} {
		s.Set(Rival, reason)
	}
	if diff := cmp.Diff([]string{"first", ""}, seen); diff != "" {
		t.Errorf("reasons seen by onChange (-want +got):\n%s", diff)
	}
}

func TestBoundCauseSuppliesItsOwnError(t *testing.T) {
	slow := errors.New("slow")
	s := New(nil)
	s.Bind(SteppingAside, func() error { return slow })

	if err := s.Check(Lead); !errors.Is(err, slow) {
		t.Errorf("Check(Lead) = %v, want %v", err, slow)
	}
	if err := s.Check(Receive); err != nil {
		t.Errorf("Check(Receive) = %v, want nil", err)
	}
}

func TestSuccessfulCheckDoesNotAllocate(t *testing.T) {
	s := New(nil)
	s.When(Starting, "", func() bool { return false })

	if allocs := testing.AllocsPerRun(10, func() { _ = s.Check(Write) }); allocs > 0 {
		t.Errorf("Check allocates %v times, want 0", allocs)
	}
}
