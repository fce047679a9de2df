package settings_test

import (
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/program/settings"
)

func TestOnlyCloseMatchesAreSuggested(t *testing.T) {
	t.Parallel()
	names := strings.Fields(`add start status stop slow kill restore doctor
		--nodes --node-cmd --data-dir --heartbeat-timeout --health-listen --health-timeout --read-path --ready-path`)

	for word, want := range map[string]string{
		"stauts":           "status",
		"stpo":             "stop",
		"kll":              "kill",
		"docter":           "doctor",
		"STATUS":           "status",
		"stat":             "status", // also a typo away from start
		"-node":            "--nodes",
		"-data":            "--data-dir",
		"-data_dir":        "--data-dir",
		"-hearbeat-timout": "--heartbeat-timeout",
		"-read-paths":      "--read-path", // --ready-path is close enough too, but further away

		"-health": "", // the start of two names
		"state":   "",
		"show":    "",
		"addr":    "",
		"res":     "",
		"top":     "",
		"store":   "",
		"sta":     "",
		"k":       "",
		"":        "",
	} {
		wantHint := "no idea"
		if want != "" {
			wantHint = "did you mean " + want + "?"
		}
		if got := settings.DidYouMean(word, names, "no idea"); got != wantHint {
			t.Errorf("DidYouMean(%q) = %q, want %q", word, got, wantHint)
		}
	}
}
