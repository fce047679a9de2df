package healthcheck_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
)

// checkOnce runs a single check with the given settings.
func checkOnce(t *testing.T, addr string, checks healthcheck.Checks) (healthcheck.Report, error) {
	t.Helper()
	checks.Timeout = waitTimeout
	prober := healthcheck.NewProber(addr, checks)
	defer prober.Close()
	o := prober.Check(t.Context(), "", 0)
	return o.Report, o.Err
}

func TestStandbyFailsHealthCheckWithoutReplicaEndpoint(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name             string
		primary, replica int
		wantErr          error
	}{
		{"sealed Vault", 503, 404, healthcheck.ErrNoReplicaPath},
		{"standby without a replica path", 429, 404, healthcheck.ErrNoReplicaPath},
		{"standby with a replica path", 429, 200, nil},
		{"standby that answers 206", 206, 206, nil},
		{"misspelt path", 404, 404, healthcheck.ErrNoPrimaryPath},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := startBackend(t)
			b.setStatuses(map[string]int{"/health": tt.primary, "/replica": tt.replica})

			report, err := checkOnce(t, b.addr, healthcheck.Checks{PrimaryPath: "/health", ReplicaPath: "/replica"})
			if !errors.Is(err, tt.wantErr) {
				t.Errorf("health check error = %v, want %v", err, tt.wantErr)
			}
			if want := tt.wantErr == nil; report.Replica != want {
				t.Errorf("backend reported as a replica = %v, want %v", report.Replica, want)
			}
		})
	}
}

func TestPrimaryThatServesReadsIsNotMistakenForReplica(t *testing.T) {
	t.Parallel()
	b := startBackend(t)
	checks := healthcheck.Checks{IsDatabase: true, PrimaryPath: "/primary", ReplicaPath: "/read-only"}

	for status, promoting := range map[int]bool{200: true, 503: false} {
		b.setStatuses(map[string]int{"/primary": 200, "/read-only": 200, "/replica": status})
		report, err := checkOnce(t, b.addr, checks)
		if err != nil {
			t.Fatal(err)
		}
		if report.Replica != promoting {
			t.Errorf("when /replica returns %d: backend reported as a replica = %v, want %v", status, report.Replica, promoting)
		}
	}
}

func TestThirdPartyBackendPassesCheckDespiteTruncatedBody(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "100")
		_, _ = io.WriteString(w, "primary")
	}))
	defer server.Close()

	report, err := checkOnce(t, server.Listener.Addr().String(), healthcheck.Checks{PrimaryPath: "/primary"})
	if err != nil {
		t.Fatal(err)
	}
	if !report.Primary {
		t.Error("backend was not reported as the primary after returning 200 with a truncated body")
	}
}

func TestTLSFailureIsNotReportedAsWrongPath(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()

	_, err := checkOnce(t, healthcheck.HTTPS+server.Listener.Addr().String(), healthcheck.DefaultChecks())
	if err == nil || strings.Contains(err.Error(), "primary-path") {
		t.Errorf("HTTPS check of a plaintext backend returned %v, want a TLS error that does not mention primary-path", err)
	}
}

func TestLongPollingDoesNotStartUntilHealthCheckPasses(t *testing.T) {
	t.Parallel()
	requests := make(chan struct{}, 1024)
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests <- struct{}{} }))
	defer server.Close()

	checks := healthcheck.DefaultChecks()
	checks.Interval = time.Millisecond
	checks.Timeout = waitTimeout
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	const want = 10
	observed := 0
	healthcheck.NewWatcher(server.Listener.Addr().String(), checks, func(healthcheck.Observation) {
		observed++
		if observed == want {
			cancel()
		}
	}).Run(ctx)

	if got := len(requests); got != want {
		t.Errorf("unhealthy backend received %d requests, want %d health checks and no long polls", got, want)
	}
}

func TestFailedCheckIsExplained(t *testing.T) {
	t.Parallel()
	type checks = healthcheck.Checks
	denied := ": " + healthcheck.ErrDenied.Error()
	shared := checks{PrimaryPath: "/m", PrimaryMatch: []string{"a"}, ReplicaPath: "/m", ReplicaMatch: []string{"b"}}
	for name, tt := range map[string]struct {
		checks   checks
		statuses map[string]int
		want     string
	}{
		"401 on the default paths": {
			checks{PrimaryPath: "/primary", ReplicaPath: "/replica"}, map[string]int{"/primary": 401, "/replica": 401},
			"/primary returned 401, /replica returned 401" + denied,
		},
		"403 without a replica path": {checks{PrimaryPath: "/m"}, map[string]int{"/m": 403}, "/m returned 403" + denied},
		"401 on the replica path": {
			checks{PrimaryPath: "/m", ReplicaPath: "/r"}, map[string]int{"/m": 503, "/r": 401},
			"/m returned 503, /r returned 401" + denied,
		},
		"401 on a shared path":    {shared, map[string]int{"/m": 401}, "/m returned 401" + denied},
		"404 on a shared path":    {shared, map[string]int{"/m": 404}, "/m returned 404"},
		"neither pattern matches": {shared, map[string]int{"/m": 200}, "/m returned 200 but no line matches `a` and no line matches `b`"},
	} {
		t.Run(name, func(t *testing.T) {
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.WriteHeader(tt.statuses[r.URL.Path])
			}))
			defer server.Close()

			_, err := checkOnce(t, server.Listener.Addr().String(), tt.checks)
			if !errors.As(err, new(healthcheck.NoRoleError)) {
				t.Fatalf("error = %v, want a NoRoleError", err)
			}
			if err.Error() != tt.want {
				t.Errorf("error = %q, want %q", err, tt.want)
			}
		})
	}
}

func TestMissingPathIsNotRecommended(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()

	_, err := checkOnce(t, server.Listener.Addr().String(), healthcheck.DefaultChecks())
	if !errors.Is(err, healthcheck.ErrNotNode) {
		t.Fatalf("error = %v, want ErrNotNode", err)
	}
	if strings.Contains(err.Error(), "--primary-path /primary") {
		t.Errorf("error = %q, which recommends the path that returned 404", err)
	}
}

// Like etcd's TLS port, the backend closes the connection when it receives plaintext.
func TestHTTPSIsSuggestedIfServiceHangsUp(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer server.Close()
	addr := server.Listener.Addr().String()

	for path, want := range map[string]bool{"/metrics": true, "": false} {
		_, err := checkOnce(t, addr, healthcheck.Checks{PrimaryPath: path})
		if !errors.Is(err, io.EOF) {
			t.Fatalf("primary path %q: error = %v, want EOF", path, err)
		}
		if got := strings.Contains(err.Error(), healthcheck.HTTPS+addr); got != want {
			t.Errorf("primary path %q: error %q suggests HTTPS = %v, want %v", path, err, got, want)
		}
	}
}
