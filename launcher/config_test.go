package launcher

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/test/harness"
)

func TestInvalidConfigIsRejected(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		modify  func(*Config)
		wantErr string
	}{
		{
			func(c *Config) { c.Nodes = 2 },
			"2 nodes: must be 1, 3, 5 or 7; an even-sized cluster tolerates no more failures than a cluster of 1",
		},
		{func(c *Config) { c.Nodes = 4 }, "4 nodes"},
		{func(c *Config) { c.Nodes = 9 }, "9 nodes: must be 1, 3, 5 or 7"},
		{func(c *Config) { c.Nodes = -1 }, "-1 nodes"},
		{func(c *Config) { c.PortOffset = new(-1) }, "port offset -1"},
		{func(c *Config) { c.PortOffset = new(plan.MaxPortOffset + 1) }, "must be between 0 and"},
		{func(c *Config) { c.Wait = 0 }, "wait 0s"},
		{func(c *Config) { c.Grace = 0 }, "grace 0s"},
		{func(c *Config) { c.Balancer = "nginx" }, `balancer "nginx"`},
		{func(c *Config) { c.LogLevel = "loud" }, `log level "loud"`},
		{
			func(c *Config) { c.NodeCommand, c.PrimaryPath, c.Balancer = "./server", "/primary", "haproxy" },
			"only works with dengine nodes",
		},
		{
			func(c *Config) { c.NodeCommand, c.PrimaryPath, c.Balancer = "./server", "/leads", "haproxy-plain" },
			"to check /leads, use --lb dengine",
		},
	} {
		cfg := DefaultConfig()
		tc.modify(&cfg)
		if _, err := cfg.options(); err == nil || !strings.Contains(err.Error(), tc.wantErr) {
			t.Errorf("options() error = %v, want it to contain %q", err, tc.wantErr)
		}
	}

	cfg := DefaultConfig()
	cfg.NodeCommand = "true"
	cfg.LBBin = "sh"
	if _, err := cfg.options(); err != nil {
		t.Errorf("options() with the default config: %v", err)
	}
}

// Another service may have a --tokens flag of its own, whose file would stop the balancer.
func TestBalancerGetsOnlyDengineTokensFromNodeCommand(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "tokens")
	nodes := nodeOptions{command: "./server --tokens " + file}

	for text, want := range map[string]string{"- - read:": file, `{"alice": "secret"}`: ""} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := nodes.tokensFile(); got != want {
			t.Errorf("tokensFile() for a file containing %q = %q, want %q", text, got, want)
		}
	}
}

func TestLauncherFindsSettingWhereNodesDo(t *testing.T) {
	file := filepath.Join(t.TempDir(), "node.toml")
	if err := os.WriteFile(file, []byte(`initial-cluster-state = "file"`), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("DENGINE_CONFIG", file)

	const flag = "--initial-cluster-state="
	for name, tt := range map[string]struct {
		nodes     nodeOptions
		env, want string
	}{
		"key with dashes":          {want: "file"},
		"empty --config":           {nodes: nodeOptions{args: []string{"--config="}}, want: "file"},
		"environment over file":    {env: "env", want: "env"},
		"last flag over the rest":  {nodes: nodeOptions{args: []string{flag + "a", flag + "b"}}, env: "env", want: "b"},
		"assignment over file":     {nodes: nodeOptions{command: "DENGINE_INITIAL_CLUSTER_STATE=a app"}, want: "a"},
		"flag over assignment":     {nodes: nodeOptions{command: "DENGINE_INITIAL_CLUSTER_STATE=a app " + flag + "b"}, want: "b"},
		"empty flag over the file": {nodes: nodeOptions{command: "app " + flag}, want: ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("DENGINE_INITIAL_CLUSTER_STATE", tt.env)
			if got, _ := tt.nodes.setting("initial-cluster-state"); got != tt.want {
				t.Errorf("setting = %q, want %q", got, tt.want)
			}
		})
	}
}

// Opening a pipe that has no writer blocks, as does reading /dev/stdin on a terminal.
func TestPipesInNodeCommandAreNotRead(t *testing.T) {
	t.Parallel()
	pipe := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, flag := range []string{"--tokens", "--config"} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			nodes := nodeOptions{command: "./server " + flag + " " + pipe}
			result := make(chan string, 1)
			go func() { result <- nodes.tokensFile() }()

			if got := harness.Receive(t, "tokensFile to return", result); got != "" {
				t.Errorf("tokensFile() = %q, want none", got)
			}
		})
	}
}

func TestFindProgram(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	exe, sibling, other := filepath.Join(dir, "dengine-up"), filepath.Join(dir, "dengine-lb"), filepath.Join(dir, "other")
	for _, path := range []string{sibling, other} {
		if err := os.WriteFile(path, nil, 0o700); err != nil {
			t.Fatal(err)
		}
	}

	sh, _ := exec.LookPath("sh")
	for _, tc := range []struct{ name, program, flagValue, want string }{
		{"next to the executable", "dengine-lb", "", sibling},
		{"in PATH", "sh", "", sh},
		{"given by a flag", "dengine-lb", other, other},
	} {
		if got, err := findProgram(tc.program, exe, "--lb-bin", tc.flagValue); err != nil {
			t.Errorf("findProgram (%s): %v", tc.name, err)
		} else if got != tc.want {
			t.Errorf("findProgram (%s) = %q, want %q", tc.name, got, tc.want)
		}
	}

	for _, tc := range []struct{ program, flagValue, wantErr string }{
		{"dengine-nothing", "", `"make build"`},
		{"dengine-nothing", "", "--lb-bin"},
		{"sh", "/nowhere/x", "--lb-bin /nowhere/x"},
	} {
		_, err := findProgram(tc.program, exe, "--lb-bin", tc.flagValue)
		if err == nil || !strings.Contains(err.Error(), tc.wantErr) {
			t.Errorf("findProgram(%q) error = %v, want it to contain %q", tc.program, err, tc.wantErr)
		}
	}
}

func TestQuoteShell(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"./bin/x-y_1": "./bin/x-y_1",
		"a b":         "'a b'",
		"it's":        `'it'\''s'`,
		"":            "''",
		"$x":          "'$x'",
	} {
		if got := plan.QuoteShell(in); got != want {
			t.Errorf("QuoteShell(%q) = %s, want %s", in, got, want)
		}
	}
}

func TestErrorSaysHowToAddMissingLoopbackAlias(t *testing.T) {
	t.Parallel()
	// With ip_nonlocal_bind, Linux binds to any ordinary address, but never to a link-local one
	// without an interface.
	p := plan.Plan{
		Options: plan.Options{Faults: true},
		Nodes:   []plan.Node{{Listen: plan.Addrs{HTTP: "[fe80::dead]:8081"}}},
	}

	err := checkPorts(p, nil, suggester{})
	if err == nil {
		t.Fatal("checkPorts succeeded for an address that this host does not have, want an error")
	}
	if want := "ifconfig lo0 alias fe80::dead"; !strings.Contains(err.Error(), want) {
		t.Errorf("error for a missing loopback alias = %q, want it to contain %q", err, want)
	}
}

func TestLauncherFindsStaticTokens(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "node.toml")
	if err := os.WriteFile(file, []byte("static_tokens = true"), 0o600); err != nil {
		t.Fatal(err)
	}

	for args, want := range map[string]bool{
		"--tokens=t":                             false,
		"--static-tokens":                        true,
		"--static-tokens --tokens=t":             true,
		"--config=" + file:                       true,
		"--static-tokens=false --config=" + file: false,
	} {
		if got := (nodeOptions{args: strings.Fields(args)}).hasStaticTokens(); got != want {
			t.Errorf("hasStaticTokens() with %s = %t, want %t", args, got, want)
		}
	}
}
