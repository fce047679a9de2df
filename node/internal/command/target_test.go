package command

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// Without --at, a command either finds a dengine-up node or suggests a value for the flag.
func TestCommandsLookForLocalNodeIfNoneIsSpecified(t *testing.T) {
	fakeHealthPort := func(id string, ready bool) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"id":%q,"ready":%t,"data_dir":"/up/%s"}`, id, ready, id)
		}))
		t.Cleanup(s.Close)
		return s.Listener.Addr().String()
	}
	dead, unready, ready := "127.0.0.1:1", fakeHealthPort("n2", false), fakeHealthPort("n3", true)
	const noGuess = "DENGINE_URL only applies to kv and lock; set --at to"

	for _, tt := range []struct {
		name               string
		addrs              []string
		purpose            purpose
		url, want, wantErr string
	}{
		{name: "prefers a ready node", addrs: []string{dead, unready, ready}, purpose: toInspect, want: ready},
		{name: "falls back to an unready node", addrs: []string{dead, unready}, purpose: toInspect, want: unready},
		{name: "backup uses the data directory", addrs: []string{unready, ready}, purpose: toBackUp, want: "/up/n3"},
		{name: "changes require --at", addrs: []string{ready}, purpose: toChange, wantErr: "add --at /up/n3"},
		{name: "DENGINE_URL requires --at", addrs: []string{ready}, purpose: toBackUp, url: "db.test:8080", wantErr: noGuess},
		{name: "DENGINE_URL hides local nodes from changes", addrs: []string{ready}, purpose: toChange, url: "db.test:8080", wantErr: noGuess},
		{name: "DENGINE_URL hides local health ports", addrs: []string{ready}, purpose: toInspect, url: "db.test:8080", wantErr: noGuess},
		{name: "fails if no node responds", addrs: []string{dead}, purpose: toInspect, wantErr: "set --at to"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv("DENGINE_URL", tt.url)
			got, err := findNode(t.Context(), tt.addrs, tt.purpose)
			checkError(t, "findNode", err, tt.wantErr)
			if got != tt.want {
				t.Errorf("findNode = %q, want %q", got, tt.want)
			}
		})
	}
}

// runCommand runs dengine-node with the space-separated arguments in command, followed by extra, and
// discards its output.
func runCommand(t *testing.T, command string, extra ...string) error {
	t.Helper()
	args := append(strings.Fields("dengine-node "+command), extra...)
	return run(t.Context(), args, io.Discard, io.Discard, nil)
}

func TestTokenIsSentUnencryptedOnlyIfNeededAndExpected(t *testing.T) {
	t.Setenv("DENGINE_TOKEN", "dng_secret")
	for _, tt := range []struct {
		command, certs string
		wantToken      bool
	}{
		{"members", "", false}, {"members", "certs", false},
		{"doctor", "", false}, {"doctor", "certs", false},
		{"backup", "", true}, {"backup", "certs", false},
		{"add n4", "", true}, {"add n4", "certs", false},
		{"remove n4", "", true}, {"remove n4", "certs", false},
		{"transfer", "", true}, {"transfer", "certs", false},
	} {
		t.Run(tt.command+" with DENGINE_CERTS="+tt.certs, func(t *testing.T) {
			t.Setenv("DENGINE_CERTS", tt.certs)
			authorization := make(chan string, 1)
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				authorization <- r.Header.Get("Authorization")
				w.WriteHeader(http.StatusTeapot)
			}))
			defer server.Close()

			err := runCommand(t, tt.command, "--at", server.URL)
			if !strings.Contains(fmt.Sprint(err), "418") {
				t.Fatalf("error = %v, want the server's status", err)
			}
			if sent := <-authorization != ""; sent != tt.wantToken {
				t.Errorf("token sent = %t, want %t", sent, tt.wantToken)
			}
		})
	}
}

// A command that withholds the token explains what to do instead, and that advice works.
func TestCommandsReachNodeThatRequiresToken(t *testing.T) {
	dir := t.TempDir()
	if _, err := certs.Issue(dir, time.Now(), false, certs.Host{Kind: certs.Node, Name: "n1"}); err != nil {
		t.Fatal(err)
	}
	tokens, secrets := clustertest.TokensFile(t, "ops admin")
	t.Setenv("DENGINE_TOKEN", secrets[0])

	ports := harness.FreePorts(t, 2)
	plainAdmin, tlsAdmin := ports[0], ports[1]
	plainHealth := clustertest.StartSingle(t, func(c *engine.Config) {
		c.Tokens, c.AdminListen = tokens, plainAdmin
	}).HealthAddr()
	tlsHealth := clustertest.StartSingle(t, func(c *engine.Config) {
		c.Tokens, c.AdminListen, c.Certs = tokens, tlsAdmin, filepath.Join(dir, "n1")
	}).HealthAddr()

	for _, tt := range []struct {
		name, command, at   string
		certsEnv, certsFlag string
		wantErr             string
	}{
		{name: "backup without TLS", command: "backup", at: "http://" + plainAdmin},
		{name: "backup without a scheme", command: "backup", at: tlsAdmin, wantErr: "no scheme"},
		{name: "transfer without a scheme", command: "transfer", at: tlsAdmin, wantErr: "no scheme"},
		{name: "backup that expects TLS", command: "backup", at: plainAdmin, certsEnv: dir, wantErr: "DENGINE_CERTS unset"},
		{name: "backup without --certs", command: "backup", at: tlsAdmin, certsEnv: dir, wantErr: "add --certs"},
		{name: "backup over TLS", command: "backup", at: tlsAdmin, certsEnv: dir, certsFlag: dir},
		{name: "members at a plain admin port", command: "members", at: plainAdmin, wantErr: "against a health port"},
		{name: "doctor at a plain admin port", command: "doctor", at: plainAdmin, wantErr: "against a health port"},
		{name: "members at a plain health port", command: "members", at: plainHealth, certsEnv: dir},
		{name: "members at a protected node's health port", command: "members", at: tlsHealth, certsEnv: dir},
		{name: "members over TLS", command: "members", at: tlsAdmin, certsFlag: dir},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv("DENGINE_CERTS", tt.certsEnv)
			err := runCommand(t, tt.command, "--at", tt.at, "--certs", tt.certsFlag)
			checkError(t, tt.command, err, tt.wantErr)
		})
	}
}
