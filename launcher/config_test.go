package launcher

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/launcher/internal/plan"
)

func TestInvalidConfig(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		change func(*Config)
		says   string
	}{
		{func(c *Config) { c.Nodes = 2 }, "2 nodes: must be 1, 3, 5 or 7; an even-sized cluster tolerates no more failures than a cluster of 1"},
		{func(c *Config) { c.Nodes = 4 }, "4 nodes"},
		{func(c *Config) { c.Nodes = 9 }, "9 nodes: must be 1, 3, 5 or 7"},
		{func(c *Config) { c.Nodes = -1 }, "-1 nodes"},
		{func(c *Config) { c.PortOffset = new(-1) }, "port offset -1"},
		{func(c *Config) { c.PortOffset = new(plan.MaxPortOffset + 1) }, "must be between 0 and"},
		{func(c *Config) { c.Wait = 0 }, "wait 0s"},
		{func(c *Config) { c.Grace = 0 }, "grace 0s"},
		{func(c *Config) { c.Balancer = "nginx" }, `balancer "nginx"`},
		{func(c *Config) { c.LogLevel = "loud" }, `log level "loud"`},
	} {
		cfg := DefaultConfig()
		tc.change(&cfg)
		if _, err := cfg.options(); err == nil || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("options() error = %v, want it to contain %q", err, tc.says)
		}
	}

	cfg := DefaultConfig()
	cfg.NodeCommand = "true"
	cfg.LBBin = "sh"
	if _, err := cfg.options(); err != nil {
		t.Errorf("options() with the default config: %v", err)
	}
}

func TestFindProgram(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	exe, beside, other := filepath.Join(dir, "dengine-up"), filepath.Join(dir, "dengine-lb"), filepath.Join(dir, "other")
	for _, path := range []string{beside, other} {
		if err := os.WriteFile(path, nil, 0o700); err != nil {
			t.Fatal(err)
		}
	}

	path, err := findProgram("dengine-lb", exe, "--lb-bin", "")
	if err != nil || path != beside {
		t.Errorf("beside the program: got %q, %v, want %q", path, err, beside)
	}
	path, err = findProgram("sh", exe, "--lb-bin", "")
	if want, _ := exec.LookPath("sh"); err != nil || path != want {
		t.Errorf("in PATH: got %q, %v, want %q", path, err, want)
	}
	path, err = findProgram("dengine-lb", exe, "--lb-bin", other)
	if err != nil || path != other {
		t.Errorf("by flag: got %q, %v, want %q", path, err, other)
	}
	_, err = findProgram("dengine-nothing", exe, "--lb-bin", "")
	if err == nil || !strings.Contains(err.Error(), `"make build"`) || !strings.Contains(err.Error(), "--lb-bin") {
		t.Errorf("nowhere: got %v, want an error that suggests make build and --lb-bin", err)
	}
	if _, err = findProgram("sh", exe, "--lb-bin", "/nowhere/x"); err == nil || !strings.Contains(err.Error(), "--lb-bin /nowhere/x") {
		t.Errorf("by a flag that is wrong: got %v, want an error that names the flag and its value", err)
	}
}

func TestShell(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{"./bin/x-y_1": "./bin/x-y_1", "a b": "'a b'", "it's": `'it'\''s'`, "": "''", "$x": "'$x'"} {
		if got := plan.QuoteShell(in); got != want {
			t.Errorf("QuoteShell(%q) = %s, want %s", in, got, want)
		}
	}
}

func TestFaultsReportMissingLoopbackAlias(t *testing.T) {
	t.Parallel()
	p := plan.Plan{
		Options: plan.Options{Faults: true},
		Nodes:   []plan.Node{{Listen: plan.Ports{HTTP: "192.0.2.1:8081"}}},
	}

	err := DefaultConfig().checkPorts(p, nil)
	if err == nil {
		t.Fatal("checkPorts succeeded, want an error")
	}
	if want := "ifconfig lo0 alias 192.0.2.1"; !strings.Contains(err.Error(), want) {
		t.Errorf("error = %q, want it to contain %q", err, want)
	}
}
