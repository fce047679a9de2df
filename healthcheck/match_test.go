package healthcheck_test

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/test/harness"
)

// serve starts a server and returns its address.
func serve(t *testing.T, handler http.HandlerFunc) string {
	t.Helper()
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// verdict summarises the result of a check.
func verdict(r healthcheck.Report, err error) string {
	switch {
	case errors.As(err, new(healthcheck.NoRoleError)):
		return "no role"
	case err != nil:
		return "unanswered"
	}
	return string(r.Role)
}

func TestBodyDecidesRole(t *testing.T) {
	t.Parallel()
	filler := func(size int) string { return strings.Repeat("# a line of 20 bytes\n", size/20) }
	for name, tt := range map[string]struct {
		status  int
		body    string
		missing int // bytes that are announced but never sent
		want    string
	}{
		"leader":                 {200, "ready 1\nleader 1\n", 0, "leader"},
		"follower":               {200, "ready 1\nleader 0\n", 0, "follower"},
		"neither":                {200, "ready 0\nleader 0\n", 0, "no role"},
		"empty":                  {200, "", 0, "no role"},
		"CRLF":                   {200, "leader 1\r\nready 1\r\n", 0, "leader"},
		"no final newline":       {200, "leader 1", 0, "leader"},
		"inside a line":          {200, "# leader 1\n", 0, "no role"},
		"failing status":         {503, "ready 1\nleader 1\n", 0, "no role"},
		"large":                  {200, filler(4<<20) + "leader 1\n", 0, "leader"},
		"too large":              {200, filler(healthcheck.MaxMatchBytes) + "leader 1\n", 0, "unanswered"},
		"too large after match":  {200, "leader 1\n" + filler(healthcheck.MaxMatchBytes), 0, "leader"},
		"cut before the match":   {200, "ready 1\n", 9, "unanswered"},
		"cut after the match":    {200, "leader 1\n", 9, "leader"},
		"cut in a longer number": {200, "leader 1", 2, "unanswered"},
	} {
		t.Run(name, func(t *testing.T) {
			addr := serve(t, func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Length", strconv.Itoa(len(tt.body)+tt.missing))
				w.WriteHeader(tt.status)
				_, _ = io.WriteString(w, tt.body)
			})

			for _, isDatabase := range []bool{false, true} {
				report, err := checkOnce(t, addr, healthcheck.Checks{
					PrimaryPath: "/metrics", PrimaryMatch: []string{"^leader 1$"},
					ReplicaPath: "/metrics", ReplicaMatch: []string{"^ready 1$"},
					IsDatabase: isDatabase,
				})
				if got := verdict(report, err); got != tt.want {
					t.Errorf("with IsDatabase %v: backend is %s (error: %v), want %s", isDatabase, got, err, tt.want)
				}
			}
		})
	}
}

func TestPatternsApplyToDefaultPaths(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ primaryMatch, replicaMatch, want string }{
		{"no", "", "follower"},
		{"no", "yes", "follower"},
		{"no", "no", "no role"},
		{"", "no", "leader"},
		{"", "yes", "follower"}, // it passes both checks, so it is being promoted
	} {
		addr := serve(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "yes") })
		report, err := checkOnce(t, addr, healthcheck.Checks{
			IsDatabase: true, PrimaryMatch: strings.Fields(tt.primaryMatch), ReplicaPath: "/replica", ReplicaMatch: strings.Fields(tt.replicaMatch),
		})
		if got := verdict(report, err); got != tt.want {
			t.Errorf("patterns %q and %q: backend is %s (error: %v), want %s", tt.primaryMatch, tt.replicaMatch, got, err, tt.want)
		}
	}
}

func TestEveryPatternMustMatch(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{
		"voter\nleader\n":   "leader",
		"follower\nvoter\n": "follower",
		"leader\n":          "no role",
		"follower\n":        "no role",
		"voter\n":           "no role",
	} {
		addr := serve(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, body) })
		report, err := checkOnce(t, addr, healthcheck.Checks{
			PrimaryPath: "/", PrimaryMatch: []string{"leader", "voter"},
			ReplicaPath: "/", ReplicaMatch: []string{"follower", "voter"},
		})
		if got := verdict(report, err); got != want {
			t.Errorf("body %q: backend is %s (error: %v), want %s", body, got, err, want)
		}
	}
}

func TestLeaderSurvivesOneResetBody(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	addr := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) != 2 {
			_, _ = io.WriteString(w, "leader\n")
			return
		}

		c, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		_, _ = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nlea")
		_ = c.(*net.TCPConn).SetLinger(0)
		_ = c.Close()
	})

	seen := watch(t, addr, healthcheck.Checks{PrimaryPath: "/", PrimaryMatch: []string{"leader"}, Interval: time.Millisecond, Timeout: waitTimeout})
	for range 3 {
		if o := harness.Receive(t, "an observation", seen); !o.Report.Primary {
			t.Fatalf("observed %+v, want a primary", o)
		}
	}
}
