package workload

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

func TestWorkloadsCanBeSelectedByName(t *testing.T) {
	t.Parallel()
	for name, valid := range map[string]bool{"": true, "bank": true, "registers": true, "nonsense": false} {
		p := DefaultProfile()
		if name != "" {
			p.Workloads = []string{name}
		}

		if err := p.Validate(); (err == nil) != valid {
			t.Errorf("workload %q: Validate() = %v, want valid = %t", name, err, valid)
		}
		if !valid {
			continue
		}

		want := max(len(p.Workloads), 1)
		if name == "" {
			want = len(Names())
		}
		got := New(p, Consistency{Level: "lease"}, "k").workloads
		if len(got) != want {
			t.Errorf("selecting %q enabled %d workloads, want %d", name, len(got), want)
			continue
		}
		if name != "" && got[0].name != name {
			t.Errorf("selected workload = %q, want %q", got[0].name, name)
		}
	}
}

// With ReconnectOneIn set, some clients keep opening new connections while the rest reuse theirs.
func TestWorkloadMixesNewAndReusedConnections(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	requests := map[string]int{} // keyed by remote address
	srv := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		requests[r.RemoteAddr]++
	}))
	t.Cleanup(srv.Close)

	profile := Profile{Registers: 1, PerSecond: 400, ReconnectOneIn: 2, Workloads: []string{"registers"}}
	l := New(profile, Consistency{Level: "lease"}, "k")
	l.Start(1, []Target{{"lb", srv.Listener.Addr().String(), 4}})

	harness.Eventually(t, "both single-use and reused connections", func() error {
		mu.Lock()
		defer mu.Unlock()
		singleUse, reused := 0, 0
		for _, n := range requests {
			switch {
			case n == 1:
				singleUse++
			case n > 10:
				reused++
			}
		}
		if singleUse < 20 || reused == 0 {
			return fmt.Errorf("got %d single-use and %d reused connections, want at least 20 and 1", singleUse, reused)
		}
		return nil
	})
	l.Stop()
}
