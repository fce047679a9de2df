package fuzzing

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/program/settings"
)

// A Program describes a program whose settings are being fuzzed.
type Program struct {
	Prefix string // environment variable prefix
	File   string // where to write the settings file

	// NewSettings returns the program's settings at their default values, and a function that
	// formats their current values.
	NewSettings func() (list []settings.Setting, dump func() string)
}

// CheckFile loads settings from a file containing text and from the variables in env. If loading
// fails, the error must identify the file or variable at fault. Otherwise, the settings must
// survive a round trip through the output of --check.
func (p Program) CheckFile(t testing.TB, text string, env map[string]string) {
	t.Helper()
	set, first, err := p.read(t, text, env)
	if err != nil {
		if msg := err.Error(); !strings.Contains(msg, p.File) && !strings.Contains(msg, "environment "+p.Prefix+"_") {
			t.Errorf("file %q, env %q: error does not mention the file or a variable: %v", text, env, err)
		}
		return
	}

	var printed bytes.Buffer
	if err := set.Print(&printed); err != nil {
		t.Fatal(err)
	}

	_, second, err := p.read(t, printed.String(), nil)
	if err != nil {
		t.Errorf("file %q, env %q: cannot load the output of --check: %v\n%s", text, env, err, &printed)
		return
	}
	if second != first {
		t.Errorf("file %q, env %q: settings changed after a round trip\ngot:  %s\nwant: %s\n--check printed:\n%s",
			text, env, second, first, &printed)
	}
}

func (p Program) read(t testing.TB, text string, env map[string]string) (*settings.Set, string, error) {
	t.Helper()
	if err := os.WriteFile(p.File, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	list, dump := p.NewSettings()
	set := settings.New(p.Prefix, list)
	err := set.Load(func(name string) (string, bool) {
		if name == p.Prefix+"_CONFIG" {
			return p.File, true
		}
		v, ok := env[name]
		return v, ok
	})
	return set, dump(), err
}
