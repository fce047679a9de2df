package client_test

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/internal/program/buildinfo"
	"github.com/dengine/dengine/test/harness"
)

func TestNewRejectsInvalidConfig(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		cfg  client.Config
		want string
	}{
		{client.Config{URLs: []string{""}}, "want a single HOST:PORT"},
		{client.Config{URLs: []string{"a:1,b:1"}}, "want a single HOST:PORT"},
		{client.Config{URLs: []string{"ftp://a"}}, "want a single HOST:PORT"},
		{client.Config{Token: "a\nb"}, "line break"},
		{client.Config{Timeout: -time.Second}, "positive"},
		{client.Config{Consistency: "weak"}, "want linearizable or eventual"},
		{client.Config{Certs: "missing"}, "missing: no such file"},
		{client.Config{Certs: "python"}, "python/ca.crt"},
		{client.Config{Certs: "client.go"}, "no PEM certificate"},
		{client.Config{Certs: ".", Transport: http.DefaultTransport}, "mutually exclusive"},
	} {
		if _, err := client.New(tt.cfg); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("New(%+v) = %v, want an error containing %q", tt.cfg, err, tt.want)
		}
	}
}

// A server that responds to everything with 200 must not be mistaken for a cluster.
func TestClientDetectsThatServerIsNotDengine(t *testing.T) {
	t.Parallel()
	for _, body := range []string{"<html>", "{}"} {
		db := fakeClient(t, 0, func(*http.Request) (*http.Response, error) {
			return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(body))}, nil
		})

		errs := map[string]error{}
		_, errs["Get"] = db.Get(t.Context(), "a")
		_, errs["Wait"] = db.Wait(t.Context(), "a", 0)
		_, errs["Put"] = db.Put(t.Context(), "a", "", 0)
		for _, err := range db.List(t.Context(), "") {
			errs["List"] = err
		}
		for _, err := range db.Watch(t.Context(), "") {
			errs["Watch"] = err
			break
		}

		for _, name := range []string{"Get", "Wait", "Put", "List", "Watch"} {
			if err := errs[name]; err == nil || !strings.Contains(err.Error(), "check the url") {
				t.Errorf("%s with response body %q: error = %v, want a hint to check the url", name, body, err)
			}
		}
	}
}

func TestWatchDoesNotCopyAllKeysWhenOneChanges(t *testing.T) {
	const keys, changes = 20_000, 100
	all := strings.Builder{}
	for i := range keys {
		fmt.Fprintf(&all, `{"key":"%d","etag":"1"},`, i)
	}
	etag := 1
	db := fakeClient(t, 0, func(*http.Request) (*http.Response, error) {
		etag++
		defer all.Reset()
		return respond(http.StatusOK, fmt.Sprintf(`{"items":[%s{"key":"x","etag":"%d"}],"since":"s"}`, all.String(), etag))
	})

	var before, after runtime.MemStats
	states := 0
	for items, err := range db.Watch(t.Context(), "") {
		if err != nil {
			t.Fatalf("Watch: %v", err)
		}
		if len(items) != keys+1 {
			t.Fatalf("Watch yielded %d keys, want %d", len(items), keys+1)
		}

		if states == 0 {
			runtime.ReadMemStats(&before)
		}
		if states == changes {
			break
		}
		states++
	}
	runtime.ReadMemStats(&after)

	if perChange := (after.TotalAlloc - before.TotalAlloc) / changes; perChange > 100_000 {
		t.Errorf("Watch allocated %d bytes per change, want at most 100,000", perChange)
	}
}

// The Python package must pass mypy --strict, as must the examples in its README and the recipes.
func TestPythonClientPassesMypy(t *testing.T) {
	t.Parallel()
	// The mypy in PATH may be older than the Python version that the package needs, as Debian's is.
	mypy, err := exec.LookPath("../bin/linters/mypy")
	if err != nil {
		harness.Skip(t, "the pinned mypy is not installed: run .ci/install-linters")
	}

	readme, err := os.ReadFile("python/README.md")
	if err != nil {
		t.Fatal(err)
	}
	recipes, err := os.ReadFile("../docs/guides/recipes.md")
	if err != nil {
		t.Fatal(err)
	}

	args := []string{"--strict", "--cache-dir", os.DevNull, "python/dengine", "../examples/recipes"}
	for i, block := range regexp.MustCompile("(?s)```python\n(.*?)```").FindAllSubmatch(append(readme, recipes...), -1) {
		file := filepath.Join(t.TempDir(), fmt.Sprintf("program%d.py", i))
		if err := os.WriteFile(file, block[1], 0o600); err != nil {
			t.Fatal(err)
		}
		args = append(args, file)
	}

	if out, err := exec.CommandContext(t.Context(), mypy, args...).CombinedOutput(); err != nil {
		t.Errorf("mypy: %v\n%s", err, out)
	}
	if _, err := os.Stat("python/dengine/py.typed"); err != nil {
		t.Errorf("py.typed is missing, so mypy would ignore the installed package's types: %v", err)
	}
}

func TestPythonPackageVersionMatchesBuild(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("python/pyproject.toml")
	if err != nil {
		t.Fatal(err)
	}
	if want := fmt.Sprintf("version = %q\n", buildinfo.Version()); !strings.Contains(string(text), want) {
		t.Errorf("python/pyproject.toml does not contain the line %q", want)
	}
}
