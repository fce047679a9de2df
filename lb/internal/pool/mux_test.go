package pool

import (
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"

	"github.com/dengine/dengine/internal/protocol"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestMultiplexingErrorIsLoggedOnlyIfUpgradeFails(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ status, wantLogs int }{
		"opened and then closed": {http.StatusSwitchingProtocols, 0},
		"rejected":               {http.StatusNotFound, 2},
	} {
		t.Run(name, func(t *testing.T) {
			backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Connection", "Upgrade")
				w.Header().Set("Upgrade", protocol.Mux)
				w.WriteHeader(tt.status)

				// Hijack flushes the response headers.
				conn, _, err := http.NewResponseController(w).Hijack()
				if err != nil {
					t.Errorf("Hijack: %v", err)
					return
				}
				_ = conn.Close()
			}))
			defer backend.Close()

			core, logs := observer.New(zap.DebugLevel)
			var wg sync.WaitGroup
			p := New(backend.Listener.Addr().String(), testLimits(minConnsForMuxes), wg.Go, zap.New(core))
			defer p.Close()

			p.OpenMuxes("")
			wg.Wait()

			if got := logs.FilterMessage("failed to open a mux").All(); len(got) != tt.wantLogs {
				t.Errorf("logged %d failures, want %d: %v", len(got), tt.wantLogs, got)
			}
		})
	}
}
