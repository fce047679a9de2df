package client_test

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/client"
	"github.com/dengine/dengine/internal/security/certs"
)

var testSecret = "dng_" + strings.Repeat("s3cr", 11)[:43]

func TestPrintedClientAndConfigOmitSecret(t *testing.T) {
	t.Parallel()
	cfg := client.Config{URLs: []string{"https://a:1"}, Token: testSecret}
	db := clientFor(t, cfg)
	mistaken := client.Config{URLs: []string{"http://ops:s3cr@a", "a?token=s3cr", testSecret}, Certs: testSecret}

	var out strings.Builder
	for _, value := range []any{db, struct{ db *client.Client }{db}, cfg, &cfg, struct{ Config client.Config }{cfg}, mistaken} {
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q"} {
			fmt.Fprintf(&out, verb+"\n", value)
		}
		slog.New(slog.NewTextHandler(&out, nil)).Info("", "value", value)
	}
	slog.New(slog.NewJSONHandler(&out, nil)).Info("", "client", db, "config", cfg)

	for line := range strings.Lines(out.String()) {
		if strings.Contains(line, "s3cr") {
			t.Errorf("the secret was printed: %s", line)
		}
	}
}

// A configTester returns the error from creating a client, or "" if there is none.
type configTester func(url, certs, token string) string

func goConfigError(url, certs, token string) string {
	if _, err := client.New(client.Config{URLs: strings.Fields(url), Certs: certs, Token: token}); err != nil {
		return err.Error()
	}
	return ""
}

func TestSettingsAreChecked(t *testing.T) {
	t.Parallel()
	checkSettings(t, goConfigError)
}

func settingsAreCheckedInPython(f *fixture) {
	c := f.connect(f.url)
	checkSettings(f.t, func(url, certs, token string) string {
		reply := c.run("evaluate " + escape(fmt.Sprintf("dengine.Client(%q.split(), %q, %q) and None", url, token, certs)))
		return strings.TrimPrefix(reply, "None")
	})
}

func checkSettings(t *testing.T, newClient configTester) {
	t.Helper()
	dir := t.TempDir()
	if _, err := certs.Issue(dir, time.Now(), false, certs.Host{Kind: certs.Node, Name: "n1"}); err != nil {
		t.Fatal(err)
	}
	ca, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if err != nil {
		t.Fatal(err)
	}
	saved := func(text string) string {
		file := filepath.Join(t.TempDir(), "ca.crt")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}

	for _, tt := range []struct{ url, certs, want string }{
		{"https://a:1", dir, ""},
		{"dng_lb:1", "", ""},
		{"a:1", saved("# Zertifikat für dengine\n" + string(ca)), ""},
		{"a:1", saved("# f\xfcr dengine\n" + string(ca)), ""},
		{"a:1", saved("\uFEFF" + strings.ReplaceAll(string(ca), "\n", "\r\n")), ""},
		{"a:1", saved(""), "no PEM certificate"},
		{"http://a:1", dir, "unencrypted"},
		{"HTTP://a:1", dir, "unencrypted"},
		{"a:1", testSecret, "secret"},
		{"http://ops:s3cr@a:1", "", "DENGINE_TOKEN"},
		{"ops:s3cr/x@a:1", "", "DENGINE_TOKEN"},
		{"http://a:1?token=s3cr", "", "DENGINE_TOKEN"},
		{"http://a:1/" + testSecret, "", "DENGINE_TOKEN"},
		{testSecret, "", "DENGINE_TOKEN"},
	} {
		got := newClient(tt.url, tt.certs, "")
		if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
			t.Errorf("url %q, certs %q: error = %q, want %q", tt.url, tt.certs, got, tt.want)
		}
		if strings.Contains(got, "s3cr") {
			t.Errorf("the error %q contains the secret", got)
		}
	}

	// With a token, the user must say whether to use TLS.
	for _, tt := range []struct{ urls, certs, want string }{
		{"a:1", "", "no scheme"},
		{"https://a:1 b:1", "", "no scheme"},
		{"http://a:1 https://b:1", "", ""},
		{"a:1", dir, ""},
		{"", "", ""},
	} {
		got := newClient(tt.urls, tt.certs, testSecret)
		if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
			t.Errorf("urls %q, certs %q and a token: error = %q, want %q", tt.urls, tt.certs, got, tt.want)
		}
	}
}
