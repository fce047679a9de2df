package lb_test

import (
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/lb"
	"go.uber.org/zap"
)

// An authBackend is a leader that uses TLS. It answers requests with the caller's credentials.
type authBackend struct {
	issued    string       // directory with the certificates of n1 and n2
	lastCheck atomic.Value // string; the credentials of the latest check
}

// startAuthBackend also returns the settings of a balancer whose certs directory has only ca.crt.
func startAuthBackend(t *testing.T, auth tls.ClientAuthType) (*authBackend, lb.Config) {
	t.Helper()
	b := new(authBackend)
	b.issued, _ = issueCerts(t)
	own, err := tls.LoadX509KeyPair(filepath.Join(b.issued, "lb/lb.crt"), filepath.Join(b.issued, "lb/lb.key"))
	if err != nil {
		t.Fatal(err)
	}

	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, names := certs.Identify(r.TLS)
		credentials := names.String() + r.Header.Get("Authorization")
		if r.URL.Path == "/primary" {
			b.lastCheck.Store(credentials)
		}
		_, _ = io.WriteString(w, credentials)
	}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{own}, ClientAuth: auth}
	server.Config.ErrorLog = zap.NewStdLog(zap.NewNop())
	server.StartTLS()
	t.Cleanup(server.Close)

	cfg := config()
	cfg.Checks.PrimaryPath = "/primary"
	cfg.Certs, cfg.TLS, cfg.Backends = t.TempDir(), "off", []lb.Backend{{HTTP: server.URL}}
	if err := os.Link(filepath.Join(b.issued, "ca.crt"), filepath.Join(cfg.Certs, "ca.crt")); err != nil {
		t.Fatal(err)
	}
	return b, cfg
}

// install moves a node's key pair to dir, under the given name.
func (b *authBackend) install(t *testing.T, node, dir, name string) {
	t.Helper()
	for _, ext := range []string{".key", ".crt"} {
		if err := os.Rename(filepath.Join(b.issued, node, "node"+ext), filepath.Join(dir, name+ext)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCredentialsForChecksAreNotLentToClients(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		files                  map[string]string
		headers                []string
		wantCheck, wantRequest string
	}{
		"health.crt":  {map[string]string{"health": "n1"}, nil, "n1", ""},
		"backend.crt": {map[string]string{"backend": "n2"}, nil, "n2", "n2"},
		"both":        {map[string]string{"health": "n1", "backend": "n2"}, nil, "n1", "n2"},
		"header":      {nil, []string{"authorization: Bearer a:b"}, "Bearer a:b", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b, cfg := startAuthBackend(t, tls.RequestClientCert)
			cfg.Checks.Headers = tt.headers
			for file, node := range tt.files {
				b.install(t, node, cfg.Certs, file)
			}
			bal := startBalancer(t, cfg)

			resp := do(t, client(t), "POST", bal.url("/"), "x")
			wantStatus(t, resp, 200)
			wantEqual(t, "credentials of a request", resp.body, tt.wantRequest)
			wantEqual[any](t, "credentials of a check", b.lastCheck.Load(), tt.wantCheck)
		})
	}
}

func TestClientCertificatesAreReloaded(t *testing.T) {
	t.Parallel()
	b, cfg := startAuthBackend(t, tls.RequireAnyClientCert)
	bal := startBalancer(t, cfg)
	eventually(t, "the advice to add health.crt", func() bool { return strings.Contains(bal.Status().Backends[0].Reason, "health.crt") })

	b.install(t, "n2", cfg.Certs, "backend")
	b.install(t, "n1", cfg.Certs, "health")
	eventually(t, "a check with health.crt", func() bool { return b.lastCheck.Load() == "n1" })
	wantEqual(t, "credentials of a request", do(t, client(t), "POST", bal.url("/"), "x").body, "n2")
}

func TestReloadChangesHealthHeaders(t *testing.T) {
	t.Parallel()
	b, cfg := startAuthBackend(t, tls.NoClientCert)
	cfg.Checks.Headers = []string{"Authorization: old"}
	bal := startBalancer(t, cfg)
	eventually(t, "a check with the old header", func() bool { return b.lastCheck.Load() == "old" })

	cfg.Checks.Headers = []string{"Authorization: new"}
	if err := bal.Reload(cfg); err != nil {
		t.Fatal(err)
	}
	eventually(t, "a check with the new header", func() bool { return b.lastCheck.Load() == "new" })
}

// A backend with a public certificate needs no ca.crt.
func TestClientCertificateNeedsOnlyItsKey(t *testing.T) {
	t.Parallel()
	b, cfg := startAuthBackend(t, tls.NoClientCert)
	cfg.Certs = t.TempDir()
	b.install(t, "n1", cfg.Certs, "health")
	if _, err := cfg.CheckFiles(); err != nil {
		t.Errorf("with health.crt and health.key: %v", err)
	}

	if err := os.Remove(filepath.Join(cfg.Certs, "health.key")); err != nil {
		t.Fatal(err)
	}
	if _, err := cfg.CheckFiles(); err == nil || !strings.Contains(err.Error(), "health.key") {
		t.Errorf("without health.key: error = %v, want one that names the file", err)
	}
}

func TestCheckWarnsOfUnencryptedClientPort(t *testing.T) {
	t.Parallel()
	cfg := lb.DefaultConfig()
	cfg.Listen = ":8080"
	warnings, err := cfg.CheckFiles()
	if err != nil || len(warnings) != 1 || !strings.Contains(warnings[0], "other hosts can reach listen") {
		t.Errorf("CheckFiles = %q, %v; want one warning about the client port", warnings, err)
	}
}

func TestIncompleteCertsDirectoryIsExplained(t *testing.T) {
	t.Parallel()
	for missing, tt := range map[string]struct{ pair, tls, want string }{
		"health.key":  {"health", "off", "needs both health.crt and health.key"},
		"backend.crt": {"backend", "off", "needs both backend.crt and backend.key"},
		"lb.crt":      {"backend", "on", "set tls to off if only the backends use TLS"},
	} {
		t.Run(missing, func(t *testing.T) {
			t.Parallel()
			b, cfg := startAuthBackend(t, tls.NoClientCert)
			cfg.TLS = tt.tls
			b.install(t, "n1", cfg.Certs, tt.pair)
			if err := os.RemoveAll(filepath.Join(cfg.Certs, missing)); err != nil {
				t.Fatal(err)
			}

			if _, err := cfg.CheckFiles(); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("error = %v, want it to contain %q", err, tt.want)
			}
		})
	}
}

func TestRemovedCertificateIsDroppedEvenIfItsKeyRemains(t *testing.T) {
	t.Parallel()
	b, cfg := startAuthBackend(t, tls.RequestClientCert)
	b.install(t, "n1", cfg.Certs, "backend")
	bal := startBalancer(t, cfg)
	eventually(t, "a check with backend.crt", func() bool { return b.lastCheck.Load() == "n1" })

	if err := os.Remove(filepath.Join(cfg.Certs, "backend.crt")); err != nil {
		t.Fatal(err)
	}
	eventually(t, "a check without backend.crt", func() bool { return b.lastCheck.Load() == "" })
	eventually(t, "a warning", func() bool { return strings.Contains(strings.Join(bal.Status().Warnings, "\n"), "backend.crt") })
}

func TestRefusedRequestsNameBackendCertificate(t *testing.T) {
	t.Parallel()
	b, cfg := startAuthBackend(t, tls.RequireAnyClientCert)
	b.install(t, "n1", cfg.Certs, "health")
	bal := startBalancer(t, cfg)

	// A reset can overtake the backend's alert, so not every response has the advice.
	for _, method := range []string{"POST", "GET"} {
		eventually(t, "the advice in the response to a "+method, func() bool {
			return strings.Contains(do(t, client(t), method, bal.url("/"), "").body, "backend.crt")
		})
	}
}
