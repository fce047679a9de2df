package engine_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/test/harness"
)

const sessionPath = "/dengine/session"

// A retry receives the stored response, including its headers, and does not undo a newer write.
func TestRepeatOverHTTP(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	session := c.OpenSession(0)

	for _, w := range []struct {
		key      string
		headers  []string
		status   int
		sequence string
	}{
		{"session", []string{session, "Dengine-Sequence: 1"}, 200, "1"},
		{"key", []string{`Idempotency-Key: "a quoted key"`}, 200, ""},
		{"both", []string{session, "Dengine-Sequence: 2", "Idempotency-Key: both"}, 200, "2"},
		{"scoped", []string{"Idempotency-Key: both", "Authorization: Bearer me"}, 200, ""},
		{"condition", []string{session, "Dengine-Sequence: 3", `If-Match: "zz"`}, 412, "3"},
	} {
		url := c.API(0, "/kv/"+w.key)
		first := c.Do("PUT", url, "old", w.headers...)
		if first.Status != w.status || first.Header.Get("Idempotency-Replayed") != "" || first.Header.Get("Dengine-Sequence") != w.sequence {
			t.Fatalf("first PUT of %s: got %+v, want %d with the number %q, not replayed", w.key, first, w.status, w.sequence)
		}

		c.Put(0, w.key, "new")
		retry := c.Do("PUT", url, "old", w.headers...)
		if retry.Status != first.Status || retry.Body != first.Body || retry.Header.Get("Idempotency-Replayed") != "true" {
			t.Errorf("%s: the retry got %+v, want a replay of %+v", w.key, retry, first)
		}
		for _, h := range []string{"Etag", "Dengine-Writes", "Dengine-Index", "Dengine-Sequence", "Dengine-Outcome"} {
			if got, want := retry.Header.Get(h), first.Header.Get(h); got != want {
				t.Errorf("%s: the retry got %s %q, want %q like the first copy", w.key, h, got, want)
			}
		}
		if r := c.Do("GET", url, ""); r.Body != `{"value":"new"}` {
			t.Errorf("GET of %s after the retry: got %+v, want the newer write's value \"new\"", w.key, r)
		}
	}
}

func TestLateCopyUndoesNothing(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()
	n := c.Nodes[l]
	s, err := n.OpenSession(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	write := func(number uint64, value string) (engine.Result, error) {
		return n.Do(t.Context(), engine.Write{Key: []byte("a"), Value: []byte(value), DedupID: engine.DedupID{Session: s.ID, Sequence: number}})
	}

	first, err := write(1, "old")
	if err != nil {
		t.Fatal(err)
	}
	const many = 50
	for i := range uint64(many) {
		if _, err := write(1+(i+1)*kv.Slots, fmt.Sprint("new ", i)); err != nil { // reuse the same slot
			t.Fatal(err)
		}
	}

	late, err := write(1, "old")
	if !errors.Is(err, engine.ErrResponseDropped) || !errors.Is(err, consensus.ErrUnknown) || errors.Is(err, consensus.ErrNotApplied) {
		t.Errorf("a copy of an earlier write in the slot: got %+v, %v, want ErrResponseDropped and ErrUnknown, not ErrNotApplied", late, err)
	}

	kept, err := write(1+many*kv.Slots, fmt.Sprint("new ", many-1))
	if err != nil || !kept.Replayed {
		t.Errorf("a copy of the last write: got %+v, %v, want a replay", kept, err)
	}

	v, err := n.Get(t.Context(), []byte("a"), engine.ReadOptions{})
	if err != nil || string(v.Value) != fmt.Sprint("new ", many-1) || v.Writes != first.Writes+many {
		t.Errorf("Get: got %q after %d writes (%v), want \"new %d\" after %d", v.Value, v.Writes, err, many-1, first.Writes+many)
	}
}

// The cluster clock tracks the leader's clock, so an idle session expires while a renewed one stays
// open.
func TestIdleSessionEnds(t *testing.T) {
	t.Parallel()
	const life = 5 * time.Second // long enough to renew in time on a slow machine
	c := startCluster(t, 3, clustertest.Timeouts10s, func(cfg *engine.Config) { cfg.SessionTimeout = life })
	n := c.Nodes[c.Leader()]

	idle, err := n.OpenSession(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	used, err := n.OpenSession(t.Context())
	if err != nil || idle.ID == used.ID || idle.Timeout != life {
		t.Fatalf("OpenSession twice: got %+v and %+v (%v), want different ids and timeout %v", idle, used, err, life)
	}

	harness.Eventually(t, "the idle session to expire", func() error {
		if err := n.RenewSession(t.Context(), used.ID); err != nil {
			t.Fatalf("renewing the active session: %v", err)
		}
		if s := n.Status(); s.Dedup.Sessions != 1 {
			return fmt.Errorf("%+v", s.Dedup)
		}
		return nil
	})

	_, err = n.Do(t.Context(), engine.Write{Key: []byte("a"), Value: []byte("late"), DedupID: engine.DedupID{Session: idle.ID, Sequence: 1}})
	if !errors.Is(err, engine.ErrSessionUnknown) || !errors.Is(err, consensus.ErrUnknown) {
		t.Errorf("a write in the expired session: got %v, want ErrSessionUnknown and ErrUnknown", err)
	}
	if err := n.RenewSession(t.Context(), idle.ID); !errors.Is(err, engine.ErrSessionUnknown) || !errors.Is(err, consensus.ErrNotApplied) {
		t.Errorf("a renewal of the expired session: got %v, want ErrSessionUnknown and ErrNotApplied", err)
	}
	if v, err := n.Get(t.Context(), []byte("a"), engine.ReadOptions{}); err != nil || v.Found {
		t.Errorf("the write in the expired session was executed: %+v, %v", v, err)
	}
}

func TestSessionOverHTTP(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	l := c.Leader()
	if !c.Role(l, "").Deduplicates {
		t.Error("/primary does not report that the node deduplicates writes")
	}

	opened := c.Do("POST", c.API(l, sessionPath), "", "Dengine-Session: new")
	if opened.Status != 200 || !strings.HasSuffix(opened.Body, `","slots":1024,"timeout_ms":60000}`) || opened.Header.Get("Dengine-Index") == "" {
		t.Fatalf("opening a session: got %+v, want 200 with 1024 slots, a timeout of 60000 ms and an index", opened)
	}

	session := c.OpenSession(l)
	gone := c.OpenSession(l)
	if a := c.Do("DELETE", c.API(l, sessionPath), "", gone); a.Status != 200 || a.Body != "{}" {
		t.Fatalf("closing a session: got %+v, want 200 with body {}", a)
	}

	// These steps depend on each other, so they are not subtests.
	f := c.Others(l)[0]
	for _, s := range []struct {
		name, method, path string
		node               int
		headers            []string
		status             int
		code, outcome      string
		echoes             string
	}{
		{"renew", "PUT", sessionPath, l, []string{session}, 200, "", "", ""},
		{"high sequence number", "PUT", "/kv/a", l, []string{session, "Dengine-Sequence: 1029"}, 200, "", "", "1029"},
		{"lower number in the same slot", "PUT", "/kv/a", l, []string{session, "Dengine-Sequence: 5"},
			409, "response_dropped", "unknown", ""},
		{"next slot", "PUT", "/kv/a", l, []string{session, "Dengine-Sequence: 6"}, 200, "", "", "6"},
		{"delete", "DELETE", "/kv/a", l, []string{session, "Dengine-Sequence: 7"}, 200, "", "", "7"},
		{"failed condition", "PUT", "/kv/a", l, []string{session, "Dengine-Sequence: 8", "If-Match: *"},
			412, "precondition_failed", "not-applied", "8"},

		{"write in a closed session", "PUT", "/kv/a", l, []string{gone, "Dengine-Sequence: 1"},
			409, "session_unknown", "unknown", ""},
		{"renew a closed session", "PUT", sessionPath, l, []string{gone}, 409, "session_unknown", "not-applied", ""},
		{"close a session twice", "DELETE", sessionPath, l, []string{gone}, 200, "", "", ""},

		{"new idempotency key", "PUT", "/kv/b", l, []string{"Idempotency-Key: k"}, 200, "", "", ""},
		{"reused key", "PUT", "/kv/c", l, []string{"Idempotency-Key: k"}, 422, "idempotency_key_reused", "unknown", ""},
		{"reused key in a session", "PUT", "/kv/c", l, []string{"Idempotency-Key: k", session, "Dengine-Sequence: 9"},
			422, "idempotency_key_reused", "unknown", "9"},
		{"same key from another client", "PUT", "/kv/c", l, []string{"Idempotency-Key: k", "Authorization: Basic x"},
			200, "", "", ""},

		{"open on a follower", "POST", sessionPath, f, []string{"Dengine-Session: new"},
			503, "not_leader", "not-applied", ""},
		{"renew on a follower", "PUT", sessionPath, f, []string{session}, 503, "not_leader", "not-applied", ""},
		{"write on a follower", "PUT", "/kv/a", f, []string{session, "Dengine-Sequence: 10"},
			503, "not_leader", "not-applied", ""},
		{"unsupported method", "GET", sessionPath, l, []string{session}, 405, "method_not_allowed", "", ""},
	} {
		a := c.Do(s.method, c.API(s.node, s.path), "v", s.headers...)
		if a.Status != s.status || a.Code() != s.code || a.Header.Get("Dengine-Outcome") != s.outcome || a.Header.Get("Dengine-Sequence") != s.echoes {
			t.Errorf("%s: %+v, want %d %q, outcome %q, number %q", s.name, a, s.status, s.code, s.outcome, s.echoes)
		}
	}
}

// Once the table is 75% full, the client with the most idempotency keys cannot add any more. It can
// still retry, and other clients are unaffected.
func TestShareOfIdempotencyKeys(t *testing.T) {
	t.Parallel()
	const limit = 40
	c := startCluster(t, 1, clustertest.Timeouts10s, func(cfg *engine.Config) { cfg.MaxIdempotencyKeys = limit })
	put := func(client string, i int) clustertest.Response {
		return c.Do("PUT", c.API(0, "/kv/a"), "v", "Authorization: Bearer "+client, fmt.Sprint("Idempotency-Key: ", i))
	}

	stored := 0
	refused := clustertest.Response{Status: 200}
	for ; refused.Status == 200; stored++ {
		refused = put("greedy", stored)
	}
	stored--
	if stored < limit*3/4 || refused.Status != 503 || !strings.Contains(refused.Body, `"idempotency_share_exceeded"`) || refused.Header.Get("Dengine-Outcome") != "not-applied" {
		t.Errorf("PUT after %d keys: got %+v, want 503 idempotency_share_exceeded, not-applied, after at least %d keys", stored, refused, limit*3/4)
	}
	if a := put("greedy", 0); a.Status != 200 || a.Header.Get("Idempotency-Replayed") != "true" {
		t.Errorf("a retry: got %+v, want 200, replayed", a)
	}

	for i := range limit - stored {
		if a := put("modest", i); a.Status != 200 {
			t.Errorf("another client, key %d: got %+v, want 200", i, a)
		}
	}
}

// The same Txn value is submitted twice when a batch turns out to be full. It must still be
// recognised as the same write.
func TestTxnIsAddedTwice(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).Nodes[0]
	w := engine.Write{Txn: &kv.Txn{Changes: []kv.Change{{Key: []byte("a")}}}, DedupID: engine.DedupID{Key: []byte("k")}}

	for i := range 2 {
		if res, err := n.Do(t.Context(), w); err != nil || res.Replayed != (i == 1) {
			t.Errorf("Do, copy %d: got %+v, %v, want success, with only copy 1 replayed", i, res, err)
		}
	}
}
