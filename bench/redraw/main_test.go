package main

import (
	"os"
	"regexp"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestPublishedFiguresMatchStoredResults(t *testing.T) {
	t.Chdir("../..")
	files, err := generate()
	if err != nil {
		t.Fatal(err)
	}

	for name, want := range files {
		got, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(want, string(got)); diff != "" {
			t.Errorf("%s differs from the stored results; run \"make redraw\" (-want +got):\n%s", name, diff)
		}
	}

	generated := regexp.MustCompile(`(?s)<!-- make redraw:.*?<!-- end -->`)
	rowWithFigure := regexp.MustCompile(`(?m)^\|.*\| *\d.*`)
	for _, name := range docs {
		if row := rowWithFigure.FindString(generated.ReplaceAllString(files[name], "")); row != "" {
			t.Errorf("%s has a handwritten table of figures: %s", name, row)
		}
	}
}
