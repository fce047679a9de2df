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
func nodeSettings(t *testing.T, addr string, lines ...string) Settings {
	t.Helper()
	settings := Settings{
		Kind: certs.Node, Name: "n1", ExtraWarnings: func(*Security) []string { return nil },
		Ports: func(s *Security) []Port { return []Port{{"listen", addr, s.Tokens.Required()}} },
	}
	if len(lines) > 0 {
		settings.Tokens = filepath.Join(t.TempDir(), "tokens")
		writeLines(t, settings.Tokens, lines...)
	}
	return settings
}

func writeLines(t *testing.T, file string, lines ...string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
}

// tokenLine returns a line for the tokens file that defines a read-only token.
func tokenLine(name string) string { return fmt.Sprintf("%s sha256:%064x read:", name, name) }

// Any combination of TLS and tokens that leaves a port unprotected must produce a warning.
func TestPortWithoutTLSOrAuthenticationCausesWarning(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if _, err := certs.Issue(dir, time.Now(), false, certs.Host{Kind: certs.Node, Name: "n1"}); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		addr, tls                        string
		tokens                           []string
		insecure                         bool
		wantTLSWarning, wantTokenWarning bool
	}{
		{addr: ":1", tls: "on", tokens: []string{tokenLine("a"), "- - read: write:public/"}},
		{addr: ":1", tls: "on", wantTokenWarning: true},
		{addr: ":1", tls: "on", tokens: []string{tokenLine("a"), "- - admin"}, wantTokenWarning: true},
		{addr: ":1", tls: "on", tokens: []string{tokenLine("a"), "- - write:"}, wantTokenWarning: true},
		{addr: ":1", tls: "off", tokens: []string{tokenLine("a")}, wantTLSWarning: true},
		{addr: ":1", tls: "off", wantTLSWarning: true, wantTokenWarning: true},
		{addr: ":1", tls: "off", insecure: true},
		{addr: "127.0.0.1:1", tls: "off"},
	} {
		settings := nodeSettings(t, c.addr, c.tokens...)
		settings.Certs = filepath.Join(dir, "n1")
		settings.TLS = c.tls
		settings.NoInsecureWarning = c.insecure

		warnings, err := Check(settings)
		if err != nil {
			t.Errorf("Check(%+v): %v", c, err)
			continue
		}

		text := fmt.Sprint(warnings)
		if got := strings.Contains(text, "not encrypted"); got != c.wantTLSWarning {
			t.Errorf("%+v: warned about encryption = %t, want %t; warnings: %q", c, got, c.wantTLSWarning, warnings)
		}
		if got := strings.Contains(text, "do not need a token"); got != c.wantTokenWarning {
			t.Errorf("%+v: warned about tokens = %t, want %t; warnings: %q", c, got, c.wantTokenWarning, warnings)
		}
	}
}

// An unusable file is reported until it is fixed, even with --no-insecure-warning.
func TestInvalidTokensFileIsReportedUntilFixed(t *testing.T) {
	t.Parallel()
	settings := nodeSettings(t, ":1", tokenLine("a"))
	settings.NoInsecureWarning = true
	s, err := OpenSecurity(settings, time.Now, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}

	for i, text := range []string{"typo", "typo", tokenLine("b")} {
		writeLines(t, settings.Tokens, text)
		_ = s.pollTokens()

		broken := text == "typo"
		if got := strings.Contains(fmt.Sprint(s.Problems()), settings.Tokens); got != broken {
			t.Errorf("after reload %d: tokens file reported as invalid = %t, want %t; problems: %q", i+1, got, broken, s.Problems())
		}
		if _, err := Check(settings); (err != nil) != broken {
			t.Errorf("validating the settings after reload #%d: error = %v, want an error: %t", i+1, err, broken)
		}
	}
}

// A node accepts a balancer's proof only if the node's file contains the balancer's first token.
func TestNodeTrustsBalancerOnlyIfTheyShareAToken(t *testing.T) {
	t.Parallel()
	open := func(lines ...string) *Tokens {
		tokens, err := Open(nodeSettings(t, "", lines...).Tokens, time.Now, zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		return tokens
	}
	node := open("- - read:", tokenLine("a"), tokenLine("b"))

	for _, c := range []struct {
		balancer *Tokens
		want     bool
	}{
		{node, true},
		{open(tokenLine("b"), tokenLine("c")), true},
		{open("- - read:", tokenLine("c")), false},
		{open("- - read:"), false},
		{nil, false},
	} {
		if proof := c.balancer.Proof(); node.IsProof([]byte(proof)) != c.want {
			t.Errorf("balancer credential %q: accepted by the node = %t, want %t", proof, !c.want, c.want)
		}
	}
}
