package access

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"go.uber.org/zap"
)

// nodeSettings returns the settings for a node that listens on addr. If any lines are given, they
// are written to a tokens file.
func onePort(t *testing.T, addr string, lines ...string) Settings {
	t.Helper()
	set := Settings{
		Kind: certs.Node, Name: "n1", Others: func(*Security) []string { return nil },
		Ports: func(s *Security) []Port { return []Port{{"listen", addr, s.Tokens.AreRequired()}} },
	}
	if len(lines) > 0 {
		set.Tokens = filepath.Join(t.TempDir(), "tokens")
		writeLines(t, set.Tokens, lines...)
	}
	return set
}

func writeLines(t *testing.T, file string, lines ...string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
}

// tokenLine returns a line for the tokens file that defines a read-only token.
func line(name string) string { return fmt.Sprintf("%s sha256:%064x read:", name, name) }

// Any combination of TLS and tokens that leaves a port unprotected must produce a warning.
func TestOpenPortsWarn(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if _, err := certs.Issue(dir, time.Now(), false, certs.Host{Kind: certs.Node, Name: "n1"}); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		addr, tls       string
		tokens          []string
		insecure        bool
		isPlain, isOpen bool
	}{
		{addr: ":1", tls: "on", tokens: []string{line("a"), "- - read: write:public/"}},
		{addr: ":1", tls: "on", isOpen: true},
		{addr: ":1", tls: "on", tokens: []string{line("a"), "- - admin"}, isOpen: true},
		{addr: ":1", tls: "on", tokens: []string{line("a"), "- - write:"}, isOpen: true},
		{addr: ":1", tls: "off", tokens: []string{line("a")}, isPlain: true},
		{addr: ":1", tls: "off", isPlain: true, isOpen: true},
		{addr: ":1", tls: "off", insecure: true},
		{addr: "127.0.0.1:1", tls: "off"},
	} {
		set := onePort(t, c.addr, c.tokens...)
		set.Certs = filepath.Join(dir, "n1")
		set.TLS = c.tls
		set.NoInsecureWarning = c.insecure

		warnings, err := Check(set)
		if err != nil {
			t.Errorf("Check(%+v): %v", c, err)
			continue
		}

		text := fmt.Sprint(warnings)
		if got := strings.Contains(text, "not encrypted"); got != c.isPlain {
			t.Errorf("%+v: warned about encryption = %t, want %t; warnings: %q", c, got, c.isPlain, warnings)
		}
		if got := strings.Contains(text, "do not need a token"); got != c.isOpen {
			t.Errorf("%+v: warned about tokens = %t, want %t; warnings: %q", c, got, c.isOpen, warnings)
		}
	}
}

// An unusable file is reported until it is fixed, even with --no-insecure-warning.
func TestUnusableFileIsAState(t *testing.T) {
	t.Parallel()
	set := onePort(t, ":1", line("a"))
	set.NoInsecureWarning = true
	s, err := OpenSecurity(set, time.Now, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}

	for i, text := range []string{"typo", "typo", line("b")} {
		writeLines(t, set.Tokens, text)
		_ = s.reload()

		isBroken := text == "typo"
		if got := strings.Contains(fmt.Sprint(s.Problems()), set.Tokens); got != isBroken {
			t.Errorf("reload %d: tokens file reported = %t, want %t; problems: %q", i+1, got, isBroken, s.Problems())
		}
		if _, err := Check(set); (err != nil) != isBroken {
			t.Errorf("reload %d: Check = %v, want error: %t", i+1, err, isBroken)
		}
	}
}

// A node accepts a balancer's proof only if the node's file contains the balancer's first token.
func TestProof(t *testing.T) {
	t.Parallel()
	open := func(lines ...string) *Tokens {
		tokens, err := Open(onePort(t, "", lines...).Tokens, time.Now, zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		return tokens
	}
	node := open("- - read:", line("a"), line("b"))

	for _, c := range []struct {
		balancer *Tokens
		want     bool
	}{
		{node, true},
		{open(line("b"), line("c")), true},
		{open("- - read:", line("c")), false},
		{open("- - read:"), false},
		{nil, false},
	} {
		if proof := c.balancer.Proof(); node.IsProof([]byte(proof)) != c.want {
			t.Errorf("IsProof(%q) = %t, want %t", proof, !c.want, c.want)
		}
	}
}
