package settings_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/program/settings"
	"github.com/urfave/cli/v2"
)

// A value after a boolean flag must not silently become an operand.
func TestValueAfterBooleanFlagIsRejected(t *testing.T) {
	t.Parallel()
	app := &cli.App{
		Flags:    settings.New("T", new(config).settings()).Flags(),
		Commands: []*cli.Command{{Name: "kv", Flags: []cli.Flag{&cli.BoolFlag{Name: "new", Aliases: []string{"n"}}}}},
	}

	for args, wantError := range map[string]bool{
		"t --on false":             true,
		"t host --on True":         true,
		"t --on 0":                 true,
		"t --on off":               true,
		"t kv put k --new false":   true,
		"t -n true kv put k":       true,
		"t --on=false host":        false,
		"t --on host":              false,
		"t --name true --on":       false,
		"t kv put --new k true":    false,
		"t kv put k true --new":    false,
		"t kv put k --new -- true": false,
		"t kv add k --new 1":       false,
	} {
		_, err := settings.Hoist(strings.Fields(args), app)
		if !wantError && err != nil {
			t.Errorf("valid command line %q was rejected: %v", args, err)
		}
		if want := "does not take a separate value"; wantError && !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("command line %q: error = %v, want an error containing %q", args, err, want)
		}
	}
}

func TestHelpAndVersionWorkAsCommands(t *testing.T) {
	t.Parallel()
	app := &cli.App{
		Flags:    settings.New("T", new(config).settings()).Flags(),
		Commands: []*cli.Command{{Name: "kv"}},
	}

	for args, want := range map[string]string{
		"t help":             "t --help",
		"t version":          "t --version",
		"t help kv put":      "t kv --help",
		"t --on help":        "t --on --help",
		"t --name a version": "t --name a --version",
		"t --name help":      "t --name help",
		"t kv get version":   "t kv get version",
		"t host help":        "t host help",
		"t -- help":          "t -- help",
	} {
		hoisted, err := settings.Hoist(strings.Fields(args), app)
		if err != nil {
			t.Errorf("Hoist(%q): %v", args, err)
		} else if got := strings.Join(hoisted, " "); got != want {
			t.Errorf("Hoist(%q) = %q, want %q", args, got, want)
		}
	}
}
