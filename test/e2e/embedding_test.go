package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The Go files in docs/guides/go-service.md must compile as a separate module and pass their own
// test.
func TestDocumentedGoServiceWorks(t *testing.T) {
	t.Parallel()
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	read := func(name string) string {
		text, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}

	// Reuse dengine's requirements instead of running "go mod tidy", which needs network access.
	const module = "github.com/dengine/dengine"
	requirements := strings.Replace(read("go.mod"), module, "signup", 1)
	files := map[string]string{
		"go.mod": requirements + fmt.Sprintf("require %s v0.0.0\nreplace %[1]s => %q\n", module, root),
		"go.sum": read("go.sum"),
	}
	goFileRE := regexp.MustCompile("(?s)```go\n(// (\\S+)\n.*?)```")
	for _, block := range goFileRE.FindAllStringSubmatch(read("docs/guides/go-service.md"), -1) {
		files[block[2]] = block[1]
	}

	dir := t.TempDir()
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	cmd := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-v")
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("go test: %v\n%s", err, out)
	}

	// One of our dependencies changes the standard logger's format, so check that the application
	// still gets the default.
	for _, want := range []string{"--- PASS: Test", `\d/\d\d \S+ sending mail to ada@example.org`} {
		if !regexp.MustCompile(want).Match(out) {
			t.Errorf("go test output does not match %q:\n%s", want, out)
		}
	}
}
