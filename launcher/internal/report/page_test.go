package report

import (
	"testing"

	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/google/go-cmp/cmp"
)

func TestPageStatusSaysHowToBringEachNodeBack(t *testing.T) {
	t.Parallel()
	killed := &process.Exit{Code: -1, Signal: "SIGKILL"}
	status := Status{Command: "./server", Nodes: []NodeStatus{
		{Status: process.Status{Name: "n1", State: process.StateRunning}},
		{Status: process.Status{Name: "n2", State: process.StatePaused}},
		{Status: process.Status{Name: "n3", State: process.StateKilled, Exit: killed}, CutOff: true},
		{Status: process.Status{Name: "n4", State: process.StateRunning}, CutOff: true},
		{Status: process.Status{Name: "n5", State: process.StateRunning}, ExtraDelayMS: 20},
	}}

	want := PageStatus{
		Command: "dengine-up --port-offset 10",
		Load:    "dengine-up --port-offset 10 load /",
		Faults: map[string]NodeFault{
			"n2": {Kind: "paused", Detail: "its process is suspended", Undo: []string{"resume"}},
			"n3": {Kind: "down", Detail: "killed (SIGKILL)", Undo: []string{"heal", "start"}},
			"n4": {Kind: "cut_off", Detail: "running, but unreachable", Undo: []string{"heal"}},
			"n5": {Kind: "slow", Detail: "each round trip takes 20 ms longer", Undo: []string{"heal"}},
		},
	}
	if diff := cmp.Diff(want, status.ForPage("dengine-up --port-offset 10")); diff != "" {
		t.Errorf("ForPage mismatch (-want +got):\n%s", diff)
	}
}

func TestSuggestedLoadAsksForToken(t *testing.T) {
	t.Parallel()
	const want = "DENGINE_TOKEN=YOUR-SECRET dengine-up load"
	if got := (Status{Tokens: true}).ForPage("dengine-up").Load; got != want {
		t.Errorf("load command = %q, want %q", got, want)
	}
}
