package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

var goFileRE = regexp.MustCompile("(?s)```go\n(// (\\S+)\n.*?)```")

// GuideService saves the Go files in docs/guides/go-service.md as a module of their own, and returns
// its directory. root is the path to the repository.
func GuideService(t T, root string) (dir string) {
	t.Helper()
	root, err := filepath.Abs(root)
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
	for _, block := range goFileRE.FindAllStringSubmatch(read("docs/guides/go-service.md"), -1) {
		files[block[2]] = block[1]
	}

	dir = t.TempDir()
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// GuidePrograms builds the service of GuideService, and returns a directory for Options.Programs.
func GuidePrograms(t T, root string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	build := exec.Command("go", "build", "-o", filepath.Join(dir, "dengine-node"))
	build.Dir = GuideService(t, root)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}

	if err := os.Symlink(filepath.Join(Programs(t), "dengine-lb"), filepath.Join(dir, "dengine-lb")); err != nil {
		t.Fatal(err)
	}
	return dir
}
