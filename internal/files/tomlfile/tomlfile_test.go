package tomlfile_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/files/tomlfile"
)

func TestLimits(t *testing.T) {
	const tooMany = "more than 1000 keys"
	repeat := func(s string) string { return strings.Repeat(s, 1001) }
	nested := "a = " + repeat("{a = ") + "1" + repeat("}")
	marks := repeat("[{.=")

	for _, tt := range []struct{ name, text, want string }{
		{"nested tables", nested, tooMany},
		{"nested arrays", "a = " + repeat("[") + repeat("]"), tooMany},
		{"dotted key", repeat("a.") + "a = 1", tooMany},
		{"dotted table", "[" + repeat(`"a".`) + "a]", tooMany},
		{"after quotes", `b = """x\"""""` + "\nc = '\\' # '''\n" + nested, tooMany},
		{"too large", strings.Repeat("\n", 256<<10+1), "larger than 256 KiB"},
		{"comment", "# " + marks, "<nil>"},
		{"strings", fmt.Sprintf("a = '%s'\nb = \"\\\"%[1]s\"\nc = '''\n%[1]s'''\nd = \"\"\"\n%[1]s\"\"\"", marks), "<nil>"},
		{"long list", "a = [" + repeat(`"10.0.0.1",`) + "]", "<nil>"},
		{"byte order mark", "\ufeffa = 1\r\n", "<nil>"},
	} {
		path := filepath.Join(t.TempDir(), "config.toml")
		if err := os.WriteFile(path, []byte(tt.text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := tomlfile.Read(path); !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("%s: error = %v, want %s", tt.name, err, tt.want)
		}
	}
}

func TestSyntaxErrorDoesNotRepeatValue(t *testing.T) {
	for _, value := range []string{`"hunter2\user"`, `"hunter2\xyz"`, `"hunter2\Uz"`, `"hunter2\q"`, `"hunter2`} {
		path := filepath.Join(t.TempDir(), "config.toml")
		if err := os.WriteFile(path, []byte("a = "+value), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := tomlfile.Read(path)
		if text := fmt.Sprint(err); !strings.Contains(text, "line 1") || strings.Contains(text, "hunter2") {
			t.Errorf("%s: error = %v, want one with the line but not the value", value, err)
		}
	}
}
