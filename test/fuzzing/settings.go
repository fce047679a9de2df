package fuzzing

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/program/settings"
)

// Program is a program whose settings are fuzzed. Fresh returns all settings with their defaults, and a function that
// prints the current values.
type Program struct {
	Prefix string // prefix of its environment variables
	File   string // path at which the settings file is written
	Fresh  func() (list []settings.Setting, inForce func() string)
}

// CheckFile makes the program read a settings file with this text, and the environment variables in env. Either the
// error names the file or the variable, or the output of --check is a file with the same settings.
func (p Program) CheckFile(t testing.TB, text string, env map[string]string) {
	t.Helper()
	set, first, err := p.read(t, text, env)
	if err != nil {
		if msg := err.Error(); !strings.Contains(msg, p.File) && !strings.Contains(msg, "environment "+p.Prefix+"_") {
			t.Errorf("%q with %q: the error names neither the file nor the variable: %v", text, env, err)
		}
		return
	}
	var printed bytes.Buffer
	if err := set.Print(&printed); err != nil {
		t.Fatal(err)
	}
	if _, second, err := p.read(t, printed.String(), nil); err != nil || second != first {
		t.Errorf("%q with %q results in\n%s\n--check prints\n%s\nwhich results in\n%s\n%v", text, env, first, printed.String(), second, err)
	}
}

func (p Program) read(t testing.TB, text string, env map[string]string) (*settings.Set, string, error) {
	t.Helper()
	if err := os.WriteFile(p.File, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	list, inForce := p.Fresh()
	set := settings.New(p.Prefix, list)
	err := set.Load(func(name string) (string, bool) {
		if name == p.Prefix+"_CONFIG" {
			return p.File, true
		}
		v, ok := env[name]
		return v, ok
	})
	return set, inForce(), err
}
