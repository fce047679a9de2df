package process

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestLogExcerptShowsLastLinesOrStartOfPanic(t *testing.T) {
	t.Parallel()
	var many []string
	for i := range 30 {
		many = append(many, fmt.Sprint("line ", i))
	}
	panicked := slices.Concat(many, []string{"panic: oops", "", "goroutine 1 [running]:"}, many)

	for name, tc := range map[string]struct{ lines, want []string }{
		"none":        {nil, nil},
		"few":         {many[:3], many[:3]},
		"many":        {many, many[22:]},
		"panic":       {panicked, panicked[30:38]},
		"short panic": {panicked[:31], panicked[30:31]},
	} {
		if got := lastLines(tc.lines); !slices.Equal(got, tc.want) {
			t.Errorf("%s: lastLines = %q, want %q", name, got, tc.want)
		}
	}
}

// Next returns each line exactly once, even while the file is being written.
func TestLogFileReaderReturnsEachLineOnce(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "n1.log")
	file, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	fmt.Fprint(file, "before\na\nb")

	log, err := OpenLog(path, int64(len("before\n")))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	wantNext := func(want ...string) {
		t.Helper()
		if got := log.Next(); !slices.Equal(got, want) {
			t.Errorf("next lines read from the log file = %q, want %q", got, want)
		}
	}

	wantNext("a")
	fmt.Fprint(file, "c\n\nd\nunended")
	wantNext("bc", "", "d")
	wantNext("unended")
	wantNext()

	// Only the tail of a large file is read.
	fmt.Fprint(file, strings.Repeat("x", maxTailBytes), "\nlast\n")
	tail, err := OpenLog(path, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer tail.Close()
	lines := tail.Next()
	if len(lines) != 2 {
		t.Fatalf("got %d lines from the tail of a large file, want 2", len(lines))
	}
	if want := "last"; lines[1] != want {
		t.Errorf("last line read from a large log file = %q, want %q", lines[1], want)
	}
}
