package routing

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/security/certs"
	"go.uber.org/zap"
)

func TestHostsDiscoveredWithoutTLSNeedNodeCertificates(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	node := certs.Host{Kind: certs.Node, Name: "n2", Addresses: []string{"127.0.0.1"}}
	nonMember := certs.Host{Kind: certs.Balancer, Name: "stranger", Addresses: []string{"127.0.0.1"}}
	if _, err := certs.Issue(dir, time.Now(), false, node, nonMember); err != nil {
		t.Fatal(err)
	}
	open := func(t *testing.T, host certs.Host) *certs.Store {
		t.Helper()
		store, err := certs.Open(filepath.Join(dir, host.Name), host.Kind, time.Now, zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		return store
	}

	for _, tt := range []struct {
		name       string
		health     string
		discovered certs.Host
		want       bool
	}{
		{"plaintext report lists a node", "n1:10001", node, true},
		{"plaintext report lists another server", "n1:10001", nonMember, false},
		{"encrypted report lists another server", "https://n1:10001", nonMember, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			server := httptest.NewUnstartedServer(http.NotFoundHandler())
			server.TLS = open(t, tt.discovered).Server()
			server.Config.ErrorLog = zap.NewStdLog(zap.NewNop())
			server.StartTLS()
			defer server.Close()

			r := New(t.Context(), Config{
				Backends: []Address{{HTTP: "https://n1:8081", Health: tt.health}},
				Servers:  open(t, certs.Host{Kind: certs.Other}),
			}, zap.NewNop())
			be := r.newBackend(Address{HTTP: server.Listener.Addr().String()})

			_, err := sendProbe(t.Context(), be, true, healthcheck.PathPrimary, time.Minute)
			if got := err == nil; got != tt.want {
				t.Errorf("backend certificate accepted = %v, want %v (error: %v)", got, tt.want, err)
			}
		})
	}
}

func TestBalancerUsesPlaintextOnlyIfNodeAcceptsIt(t *testing.T) {
	t.Parallel()
	for mode, want := range map[certs.Mode]bool{certs.On: false, certs.Both: true} {
		t.Run(string(mode), func(t *testing.T) {
			held, release := context.WithCancel(t.Context())
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				<-held.Done()
				if mode == certs.On {
					w.WriteHeader(http.StatusBadRequest)
					_, _ = io.WriteString(w, `{"error":"https_only"}`)
				}
			}))
			defer server.Close()

			addr := Address{HTTP: server.Listener.Addr().String(), Health: "n1:10001"}
			r := New(t.Context(), Config{Backends: []Address{addr}}, zap.NewNop())
			report := healthcheck.Report{Primary: true, Ready: true, TLS: true}
			r.observe(r.backends[0], nil, healthcheck.Observation{Status: healthcheck.Up, Report: report})
			if r.View().Leader() != nil {
				t.Error("writes are routed to the node before it is known to accept plaintext")
			}

			release()
			r.wg.Wait()
			if got := r.View().Leader() != nil; got != want {
				t.Errorf("node chosen for plaintext writes = %v, want %v", got, want)
			}
			if got := len(r.View().Readers) > 0; got != want {
				t.Errorf("node chosen for plaintext reads = %v, want %v", got, want)
			}
		})
	}
}
