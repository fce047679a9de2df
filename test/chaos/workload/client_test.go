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
)

// fakeServer sends the same response to every request. If status is zero, it aborts the connection
// instead.
type answerer struct {
	status               int
	outcome, etag, body  string
	method, query, match string // recorded from the most recent request
}

func (s *answerer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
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
func newTestClient(t *testing.T, s http.Handler, reads Consistency) *registrar {
	t.Helper()
	srv := httptest.NewServer(s)
	t.Cleanup(srv.Close)

	l := New(DefaultProfile(), reads, "k")
	l.begin = time.Now()
	at := newPlace(Target{Name: "n1", Addr: srv.Listener.Addr().String()})
	l.front = at
	t.Cleanup(at.Close)
	return &registrar{client: l.newClient(at, rand.New(rand.NewPCG(1, 1)))}
}

// Each response must be recorded with the right result, except that rejected writes and failed
// reads are not recorded at all.
func TestWhatBecomesAnOperation(t *testing.T) {
	t.Parallel()
	put, cas := history.Op{Key: "k", Kind: history.Put, Value: "v"}, history.Op{Key: "k", Kind: history.CAS, Value: "v", Expect: "u"}
	read := history.Op{Key: "k", Kind: history.Read}

	for _, tt := range []struct {
		name string
		o    history.Op
		s    answerer
		want string // recorded result and value, or "" if nothing is recorded
	}{
		{"put", put, answerer{status: 200}, "ok v"},
		{"rejected put", put, answerer{status: 503, outcome: "not-applied"}, ""},
		{"put with an unknown outcome", put, answerer{status: 504, outcome: "unknown"}, "unknown v"},
		{"put with an error of unknown outcome", put, answerer{status: 502}, "unknown v"},
		{"put without a response", put, answerer{}, "unknown v"},
		{"delete", history.Op{Key: "k", Kind: history.Delete}, answerer{status: 200}, "ok "},
		{"CAS", cas, answerer{status: 200}, "ok v"},
		{"failed CAS", cas, answerer{status: 412, outcome: "not-applied"}, "failed v"},
		{"CAS that failed, perhaps because it was executed before", cas, answerer{status: 412, outcome: "unknown"}, "unknown v"},
		{"read", read, answerer{status: 200, body: "x"}, "ok x"},
		{"read of a missing key", read, answerer{status: 404, body: `{"error":"key_not_found"}`}, "ok "},
		{"failed read", read, answerer{status: 503, body: `{"error":"no_leader"}`}, ""},
		{"read of a wrong path", read, answerer{status: 404, body: `{"error":"not_found"}`}, ""},
		{"read without a response", read, answerer{}, ""},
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
			if unknown := o.Result == history.Unknown; unknown != (o.Return == history.Never) || unknown == (c.id == o.Client) {
				t.Errorf("%s: %+v, and the id of the client is %d now", tt.name, o, c.id)
			}
		}
		if got != tt.want {
			t.Errorf("%s: recorded %q, want %q (failures: %v)", tt.name, got, tt.want, c.reasons)
		}
	}
}

func TestCompareAndSetWhatWasSeen(t *testing.T) {
	t.Parallel()
	s := &answerer{status: 200, body: "x", etag: `"7"`}
	c := newTestClient(t, s, Consistency{Level: "lease"})
	c.read("a")
	c.compareAndSet()
	if o := c.ops[1]; s.match != `"7"` || o.Key != "a" || o.Expect != "x" || o.Value == "" {
		t.Errorf("compare and set: got If-Match %s, %+v, want version 7, and a new value for key a that expects x", s.match, o)
	}

	s.status, s.body = 404, `{"error":"key_not_found"}`
	c.read("b")
	s.status, s.body = 200, "{}"
	c.compareAndSet()
	if o := c.ops[3]; s.match != "*" || o.Key != "b" || o.Expect != "" {
		t.Errorf("compare and set: got If-None-Match %s, %+v, want *, and key b with no expected value", s.match, o)
	}

	c.write(history.Op{Key: "c", Kind: history.Delete})
	c.compareAndSet()
	if o := c.ops[5]; s.match != "*" || o.Key != "c" || o.Expect != "" {
		t.Errorf("after a delete: If-None-Match %s, %+v, want *, and key c with no expected value", s.match, o)
	}
}

func TestReadsAskForTheirLevel(t *testing.T) {
	t.Parallel()
	s := &answerer{status: 200}
	c := newTestClient(t, s, Consistency{Level: "eventual", MaxStaleness: 500 * time.Millisecond})
	c.read("k")
	if want := "consistency=eventual&max_staleness=500ms"; s.query != want {
		t.Errorf("query = %q, want %q", s.query, want)
	}

	c = newTestClient(t, s, Consistency{Level: "linearizable"})
	asked := map[string]bool{}
	for range 50 {
		c.read("k")
		asked[s.query] = true
	}
	if len(asked) != 2 || !asked[""] || !asked["consistency=linearizable"] {
		t.Errorf("the reads had the parameters %v, want none and consistency=linearizable", asked)
	}
}

func TestValuesAreUnique(t *testing.T) {
	t.Parallel()
	// Alternate between 502 and 200. A 502 leaves the outcome unknown, so the client switches to a
	// new ID.
	s := &answerer{status: 502}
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
type scripted struct {
	mu      sync.Mutex // needed because an aborted request does not synchronise with the client
	answers []answerer
	keys    []string // Idempotency-Key of each request
}

func (s *scripted) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	next := s.next(r.Header.Get("Idempotency-Key"))
	next.ServeHTTP(w, r)
}

func (s *scripted) next(key string) answerer {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys = append(s.keys, key)
	next := s.answers[0]
	if len(s.answers) > 1 {
		s.answers = s.answers[1:]
	}
	return next
}

// keepFirstResponse reseeds c so that sendUntilDecided does not discard the first response.
func (c *client) never() {
	for r := uint64(0); ; r++ {
		c.random = rand.New(rand.NewPCG(r, 1))
		if !c.chance(lostAnswers) {
			c.random = rand.New(rand.NewPCG(r, 1))
			return
		}
	}
}

// Retries must reuse the same idempotency key. A rejected retry says nothing about earlier
// attempts, so the client has to keep trying.
func TestCertain(t *testing.T) {
	t.Parallel()
	acked, failed := answerer{status: 200, etag: `"7"`}, answerer{status: 412, outcome: "not-applied"}
	refused, doubt, silent := answerer{status: 503, outcome: "not-applied"}, answerer{status: 504, outcome: "unknown"}, answerer{}

	for _, tt := range []struct {
		name    string
		answers []answerer
		want    history.Result
		copies  int
	}{
		{"acknowledged immediately", []answerer{acked, refused}, history.OK, 1},
		{"failed", []answerer{failed, refused}, history.Failed, 1},
		{"rejected", []answerer{refused, acked}, "", 1},
		{"unknown, then acknowledged", []answerer{doubt, acked}, history.OK, 2},
		{"unknown, then failed", []answerer{doubt, failed}, history.Failed, 2},
		{"unknown, then rejected, then acknowledged", []answerer{doubt, refused, refused, acked}, history.OK, 4},
		{"no response, then acknowledged", []answerer{silent, silent, acked}, history.OK, 3},
	} {
		s := &scripted{answers: tt.answers}
		c := newTestClient(t, s, Consistency{Level: "lease"})
		c.never()

		o := c.certain(c.here, history.Op{Key: "k", Kind: history.CAS, Value: "v"})

		s.mu.Lock()
		if o.Result != tt.want || len(s.keys) != tt.copies {
			t.Errorf("%s: %q after %d copies, want %q after %d", tt.name, o.Result, len(s.keys), tt.want, tt.copies)
		}
		if noted := len(c.ops); (noted == 1) != (tt.want != "") {
			t.Errorf("%s: got %d operations, want one exactly if there is an outcome (%q)", tt.name, noted, tt.want)
		}
		for _, key := range s.keys {
			if key == "" || key != s.keys[0] {
				t.Errorf("%s: idempotency keys = %q, want the same non-empty key on every request", tt.name, s.keys)
			}
		}
		s.mu.Unlock()
	}
}
