package main

import (
	"io"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/program/settings"
	"github.com/google/go-cmp/cmp"
)

func TestFlagsMayFollowPositionalArguments(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"up":                                     "up",
		"up --nodes 5 --json":                    "up --nodes 5 --json",
		"up kill leader":                         "up kill leader",
		"up logs n1 -f":                          "up logs -f n1",
		"up logs n1 -n 5 -f":                     "up logs -n 5 -f n1",
		"up logs n1 -n=5":                        "up logs -n=5 n1",
		"up kill leader --port-offset 100":       "up --port-offset 100 kill leader",
		"up --port-offset 100 logs n2 --lines 5": "up --port-offset 100 logs --lines 5 n2",
		"up status --json":                       "up --json status",
		"up -n 5 -f logs n1":                     "up logs -n 5 -f n1",
		"up --json status":                       "up --json status",
		"up --socket kill status":                "up --socket kill status",
		"up kill --bogus n1":                     "up kill --bogus n1",
		"up logs -- -f":                          "up logs -- -f",
		"up --node-arg --x=1 --nodes 3":          "up --node-arg --x=1 --nodes 3",
		"up status --help":                       "up status --help",
		"up kill leader --help":                  "up kill --help",
		"up bogus -f":                            "up -f bogus",
	} {
		args := strings.Fields(in)
		got, err := settings.Hoist(args, newApp(args, io.Discard, io.Discard).cli, sharedFlags...)
		if err != nil {
			t.Errorf("reordering the flags in %q failed: %v", in, err)
		} else if diff := cmp.Diff(strings.Fields(want), got); diff != "" {
			t.Errorf("reordering the flags in %q gave the wrong arguments (-want +got):\n%s", in, diff)
		}
	}
}
