package loadgen_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// fakeStore is a key-value server that injects a fault into the 100th write.
type fakeStore struct {
	fault string
	mu    sync.Mutex
	puts  int
	keys  map[string]item
}

type item struct {
	value  string
	writes int
}

func (s *fakeStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body) // a truncated body shows up as a wrong value
	s.mu.Lock()
	defer s.mu.Unlock()

	current, exists := s.keys[r.URL.Path]
	etag := fmt.Sprintf("%q", fmt.Sprint(current.writes))
	switch {
	case r.Method == http.MethodDelete:
		delete(s.keys, r.URL.Path)
		return
	case r.Method == http.MethodGet && !exists:
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusNotFound)
		io.WriteString(w, `{"error":"key_not_found"}`)
		return
	case r.Method == http.MethodGet:
		w.Header().Set("Dengine-Writes", fmt.Sprint(current.writes))
		io.WriteString(w, current.value)
		return
	case exists && r.Header.Get("If-Match") != etag:
		w.WriteHeader(http.StatusPreconditionFailed)
		return
	}

	current = item{string(body), current.writes + 1}
	s.puts++
	faulty := s.puts == 100
	if faulty && s.fault == "twice" {
		current.writes++
	}
	if !faulty || s.fault != "forget" {
		s.keys[r.URL.Path] = current
	}

	w.Header().Set("ETag", fmt.Sprintf("%q", fmt.Sprint(current.writes)))
	switch {
	case !faulty:
	case s.fault == "fail":
		w.WriteHeader(http.StatusBadGateway)
	case s.fault == "hang up":
		panic(http.ErrAbortHandler)
	case s.fault == "misreport":
		w.Header().Set("Dengine-Outcome", "not-applied")
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}

func TestLoadGeneratorDetectsLostAndDuplicateWrites(t *testing.T) {
	t.Parallel()
	for fault, want := range map[string]string{
		"":          "errors false, lost false, twice false, consistent true",
		"forget":    "errors true, lost true, twice false, consistent false",
		"twice":     "errors false, lost false, twice true, consistent false",
		"fail":      "errors true, lost false, twice false, consistent true",
		"hang up":   "errors true, lost false, twice false, consistent true",
		"misreport": "errors true, lost false, twice true, consistent false",
	} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			s := &fakeStore{fault: fault, keys: map[string]item{}}
			srv := httptest.NewServer(s)
			defer srv.Close()

			l := loadgen.Start(strings.TrimPrefix(srv.URL, "http://"), nil, loadgen.Profile{Writers: 1, Readers: 2})
			harness.Until(t, "a hundred writes", func() bool {
				s.mu.Lock()
				defer s.mu.Unlock()
				return s.puts > 100
			})
			stats, err := l.Stop(time.Minute)
			if err != nil {
				t.Fatal(err)
			}

			got := fmt.Sprintf("errors %t, lost %t, twice %t, consistent %t",
				stats.Errors > 0, stats.Lost > 0, stats.Duplicated > 0, stats.Consistent())
			if got != want {
				t.Errorf("load generator reported %q, want %q; stats: %+v", got, want, stats)
			}
			if stats.Acked < 99 {
				t.Errorf("load generator counted %d acknowledged writes, want at least 99", stats.Acked)
			}
			if stats.Requests < stats.Acked {
				t.Errorf("load generator counted %d requests, fewer than its %d acknowledged writes", stats.Requests, stats.Acked)
			}
			if stats.Slowest.Latency == 0 {
				t.Error("latency of the slowest request = 0, want a positive duration")
			}
			if stats.P99 < stats.P50 {
				t.Errorf("p99 latency = %v, want at least the median (%v)", stats.P99, stats.P50)
			}
			if len(s.keys) > 0 {
				t.Errorf("load generator left these keys behind after stopping: %v", s.keys)
			}
		})
	}
}

func TestLoadGeneratorIgnoresRateLimitDuringBurst(t *testing.T) {
	t.Parallel()
	srv := httptest.NewServer(&fakeStore{keys: map[string]item{}})
	defer srv.Close()

	wake := make(chan struct{})
	close(wake) // wakes the writers continuously
	l := loadgen.Start(strings.TrimPrefix(srv.URL, "http://"), nil, loadgen.Profile{Writers: 200, Rate: 1, Wake: wake})
	defer l.StopClients()

	// At one request per second, fewer than 100 writes would be sent before this times out.
	harness.Until(t, "500 acknowledged writes", func() bool {
		return l.Total().Acked >= 500
	})
}

// With Profile.Path, the load works against any HTTP service and counts responses by status.
func TestLoadGeneratorCountsStatusCodesForCustomPath(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet || r.URL.Path != "/shop" {
			t.Errorf("load generator sent %s %s, want GET /shop", r.Method, r.URL)
		}
		if requests.Add(1)%10 == 0 {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer srv.Close()

	l := loadgen.Start(strings.TrimPrefix(srv.URL, "http://"), nil, loadgen.Profile{Readers: 2, Path: "/shop"})
	harness.Until(t, "a hundred requests", func() bool { return requests.Load() >= 100 })
	stats, err := l.Stop(time.Minute)
	if err != nil {
		t.Fatalf("Stop: %v", err)
	}

	n := int(requests.Load())
	if stats.Requests != n {
		t.Errorf("load generator counted %d requests, want %d", stats.Requests, n)
	}
	if stats.Errors != n/10 {
		t.Errorf("load generator counted %d errors, want %d", stats.Errors, n/10)
	}
	wantReasons := map[string]int{"GET: status 503": n / 10, "GET: status 200": n - n/10}
	if diff := cmp.Diff(wantReasons, stats.Reasons); diff != "" {
		t.Errorf("response counts by status differ (-want +got):\n%s", diff)
	}
	if stats.Slowest.Kind != "GET" {
		t.Errorf("kind of the slowest request = %q, want GET", stats.Slowest.Kind)
	}
}
