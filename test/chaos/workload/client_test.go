package workload

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/dengine/dengine/test/chaos/history"
	"github.com/google/go-cmp/cmp"
)

// fakeServer sends the same response to every request. If status is zero, it aborts the connection
// instead.
type fakeServer struct {
	status               int
	outcome, etag, body  string
	method, query, match string // recorded from the most recent request
}

func (s *fakeServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.method, s.query, s.match = r.Method, r.URL.RawQuery, r.Header.Get("If-Match")+r.Header.Get("If-None-Match")
	if s.status == 0 {
		panic(http.ErrAbortHandler)
	}

	w.Header().Set("Dengine-Outcome", s.outcome)
	w.Header().Set("ETag", s.etag)
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(s.status)
	fmt.Fprint(w, s.body)
}

// newTestClient returns a client that uses s as both its node and its balancer.
func newTestClient(t *testing.T, s http.Handler, reads Consistency) *registerClient {
	t.Helper()
	srv := httptest.NewServer(s)
	t.Cleanup(srv.Close)

	l := New(DefaultProfile(), reads, "k")
	l.start = time.Now()
	target := newEndpoint(Target{Name: "n1", Addr: srv.Listener.Addr().String()})
	l.balancer = target
	t.Cleanup(target.Close)
	return &registerClient{client: l.newClient(target, rand.New(rand.NewPCG(1, 1)))}
}

// Each response must be recorded with the right result, except that rejected writes and failed
// reads are not recorded at all.
func TestResponsesAreRecordedInHistory(t *testing.T) {
	t.Parallel()
	put := history.Op{Key: "k", Kind: history.Put, Value: "v"}
	cas := history.Op{Key: "k", Kind: history.CAS, Value: "v", Expect: "u"}
	read := history.Op{Key: "k", Kind: history.Read}

	for _, tt := range []struct {
		name string
		o    history.Op
		s    fakeServer
		want string // recorded result and value, or "" if nothing is recorded
	}{
		{"put", put, fakeServer{status: 200}, "ok v"},
		{"rejected put", put, fakeServer{status: 503, outcome: "not-applied"}, ""},
		{"put with an unknown outcome", put, fakeServer{status: 504, outcome: "unknown"}, "unknown v"},
		{"put with an error of unknown outcome", put, fakeServer{status: 502}, "unknown v"},
		{"put without a response", put, fakeServer{}, "unknown v"},
		{"delete", history.Op{Key: "k", Kind: history.Delete}, fakeServer{status: 200}, "ok "},
		{"CAS", cas, fakeServer{status: 200}, "ok v"},
		{"failed CAS", cas, fakeServer{status: 412, outcome: "not-applied"}, "failed v"},
		{"CAS that failed, perhaps because it was executed before", cas, fakeServer{status: 412, outcome: "unknown"}, "unknown v"},
		{"read", read, fakeServer{status: 200, body: "x"}, "ok x"},
		{"read of a missing key", read, fakeServer{status: 404, body: `{"error":"key_not_found"}`}, "ok "},
		{"failed read", read, fakeServer{status: 503, body: `{"error":"no_leader"}`}, ""},
		{"read of a wrong path", read, fakeServer{status: 404, body: `{"error":"not_found"}`}, ""},
		{"read without a response", read, fakeServer{}, ""},
	} {
		c := newTestClient(t, &tt.s, Consistency{Level: "lease"})
		if tt.o.Kind == history.Read {
			c.read("k")
		} else {
			c.write(tt.o)
		}

		got := ""
		for _, o := range c.ops {
			got = fmt.Sprintf("%s %s", o.Result, o.Value)
			unknown := o.Result == history.Unknown
			if pending := o.Return == history.Never; pending != unknown {
				t.Errorf("%s: the history marks the operation as unfinished: got %t, want %t", tt.name, pending, unknown)
			}
			if changed := c.id != o.Client; changed != unknown {
				t.Errorf("%s: the client took a new ID after the operation: got %t, want %t", tt.name, changed, unknown)
			}
		}
		if got != tt.want {
			t.Errorf("%s: recorded %q, want %q (failures: %v)", tt.name, got, tt.want, c.reasons)
		}
	}
}

func TestCompareAndSetExpectsLastSeenValue(t *testing.T) {
	t.Parallel()
	s := &fakeServer{status: 200, body: "x", etag: `"7"`}
	c := newTestClient(t, s, Consistency{Level: "lease"})
	wantCAS := func(o history.Op, key, expect, precondition string) {
		t.Helper()
		if o.Key != key {
			t.Errorf("CAS key = %q, want %q", o.Key, key)
		}
		if o.Expect != expect {
			t.Errorf("CAS on %q expects the value %q, want %q", key, o.Expect, expect)
		}
		if s.match != precondition {
			t.Errorf("CAS on %q sent the precondition %q, want %q", key, s.match, precondition)
		}
	}

	c.read("a")
	c.compareAndSet()
	wantCAS(c.ops[1], "a", "x", `"7"`)
	if c.ops[1].Value == "" {
		t.Error("CAS wrote an empty value")
	}

	s.status, s.body = 404, `{"error":"key_not_found"}`
	c.read("b")
	s.status, s.body = 200, "{}"
	c.compareAndSet()
	wantCAS(c.ops[3], "b", "", "*")

	c.write(history.Op{Key: "c", Kind: history.Delete})
	c.compareAndSet()
	wantCAS(c.ops[5], "c", "", "*")
}

func TestReadsUseConfiguredConsistencyLevel(t *testing.T) {
	t.Parallel()
	s := &fakeServer{status: 200}
	c := newTestClient(t, s, Consistency{Level: "eventual", MaxStaleness: 500 * time.Millisecond})
	c.read("k")
	if want := "consistency=eventual&max_staleness=500ms"; s.query != want {
		t.Errorf("query string of an eventually consistent read = %q, want %q", s.query, want)
	}

	c = newTestClient(t, s, Consistency{Level: "linearizable"})
	queries := map[string]bool{}
	for range 50 {
		c.read("k")
		queries[s.query] = true
	}
	want := map[string]bool{"": true, "consistency=linearizable": true}
	if diff := cmp.Diff(want, queries); diff != "" {
		t.Errorf("queries for linearizable reads mismatch (-want +got):\n%s", diff)
	}
}

func TestClientNeverGeneratesSameValueTwice(t *testing.T) {
	t.Parallel()
	// Alternate between 502 and 200. A 502 leaves the outcome unknown, so the client switches to a
	// new ID.
	s := &fakeServer{status: 502}
	c := newTestClient(t, s, Consistency{Level: "lease"})
	for range 20 {
		c.write(history.Op{Key: "k", Kind: history.Put, Value: c.newValue()})
		s.status ^= 502 ^ 200
	}

	seen := map[string]bool{}
	for _, o := range c.ops {
		if seen[o.Value] {
			t.Errorf("value %q was written twice", o.Value)
		}
		seen[o.Value] = true
	}
	if len(seen) != 20 {
		t.Errorf("wrote %d distinct values, want 20", len(seen))
	}
}

// sequenceServer sends its responses in order, then keeps repeating the last one.
type sequenceServer struct {
	mu        sync.Mutex // needed because an aborted request does not synchronise with the client
	responses []fakeServer
	keys      []string // Idempotency-Key of each request
}

func (s *sequenceServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	next := s.next(r.Header.Get("Idempotency-Key"))
	next.ServeHTTP(w, r)
}

func (s *sequenceServer) next(key string) fakeServer {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys = append(s.keys, key)
	next := s.responses[0]
	if len(s.responses) > 1 {
		s.responses = s.responses[1:]
	}
	return next
}

// keepFirstResponse reseeds c so that sendUntilDecided does not discard the first response.
func (c *client) keepFirstResponse() {
	for r := uint64(0); ; r++ {
		c.rng = rand.New(rand.NewPCG(r, 1))
		if !c.oneIn(dropResponseOneIn) {
			c.rng = rand.New(rand.NewPCG(r, 1))
			return
		}
	}
}

// Retries must reuse the same idempotency key. A rejected retry says nothing about earlier
// attempts, so the client has to keep trying.
func TestWriteIsRetriedUntilOutcomeIsKnown(t *testing.T) {
	t.Parallel()
	acked, failed := fakeServer{status: 200, etag: `"7"`}, fakeServer{status: 412, outcome: "not-applied"}
	rejected := fakeServer{status: 503, outcome: "not-applied"}
	inDoubt := fakeServer{status: 504, outcome: "unknown"}
	noResponse := fakeServer{}

	for _, tt := range []struct {
		name         string
		responses    []fakeServer
		want         history.Result
		wantRequests int
	}{
		{"acknowledged immediately", []fakeServer{acked, rejected}, history.OK, 1},
		{"failed", []fakeServer{failed, rejected}, history.Failed, 1},
		{"rejected", []fakeServer{rejected, acked}, "", 1},
		{"unknown, then acknowledged", []fakeServer{inDoubt, acked}, history.OK, 2},
		{"unknown, then failed", []fakeServer{inDoubt, failed}, history.Failed, 2},
		{"unknown, then rejected, then acknowledged", []fakeServer{inDoubt, rejected, rejected, acked}, history.OK, 4},
		{"no response, then acknowledged", []fakeServer{noResponse, noResponse, acked}, history.OK, 3},
	} {
		s := &sequenceServer{responses: tt.responses}
		c := newTestClient(t, s, Consistency{Level: "lease"})
		c.keepFirstResponse()

		o := c.putUntilDecided(c.home, history.Op{Key: "k", Kind: history.CAS, Value: "v"})

		s.mu.Lock()
		if o.Result != tt.want {
			t.Errorf("%s: result = %q, want %q", tt.name, o.Result, tt.want)
		}
		if len(s.keys) != tt.wantRequests {
			t.Errorf("%s: sent %d requests, want %d", tt.name, len(s.keys), tt.wantRequests)
		}

		wantOps := 1
		if tt.want == "" {
			wantOps = 0
		}
		if len(c.ops) != wantOps {
			t.Errorf("%s: recorded %d operations, want %d", tt.name, len(c.ops), wantOps)
		}
		for _, key := range s.keys {
			if key == "" || key != s.keys[0] {
				t.Errorf("%s: idempotency keys = %q, want the same non-empty key on every request", tt.name, s.keys)
			}
		}
		s.mu.Unlock()
	}
}
