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
func TestHTTPRetryReturnsStoredResponse(t *testing.T) {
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
		{"credential", []string{"Idempotency-Key: credential", "Authorization: Bearer me"}, 200, ""},
		{"condition", []string{session, "Dengine-Sequence: 3", `If-Match: "zz"`}, 412, "3"},
	} {
		url := c.API(0, "/kv/"+w.key)
		first := c.Do("PUT", url, "old", w.headers...)
		desc := "first PUT /kv/" + w.key
		if first.Status != w.status {
			t.Fatalf("%s: status = %d, want %d; body: %s", desc, first.Status, w.status, first.Body)
		}
		wantHeader(t, desc, first, "Idempotency-Replayed", "")
		wantHeader(t, desc, first, "Dengine-Sequence", w.sequence)

		c.Put(0, w.key, "new")
		retry := c.Do("PUT", url, "old", w.headers...)
		desc = "retried PUT /kv/" + w.key
		wantStatus(t, desc, retry, first.Status, first.Code())
		wantBody(t, desc, retry, first.Body)
		wantHeader(t, desc, retry, "Idempotency-Replayed", "true")
		for _, h := range []string{"Etag", "Dengine-Writes", "Dengine-Index", "Dengine-Sequence", "Dengine-Outcome"} {
			wantHeader(t, desc, retry, h, first.Header.Get(h))
		}
		wantBody(t, "GET after "+desc, c.Do("GET", url, ""), `{"value":"new"}`)
	}
}

func TestLateDuplicateDoesNotUndoNewerWrites(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	leader := c.Leader()
	n := c.Nodes[leader]
	s, err := n.OpenSession(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	write := func(seq uint64, value string) (engine.Result, error) {
		id := engine.DedupID{Session: s.ID, Sequence: seq}
		return n.Do(t.Context(), engine.Write{Key: []byte("a"), Value: []byte(value), DedupID: id})
	}

	first, err := write(1, "old")
	if err != nil {
		t.Fatal(err)
	}
	const overwrites = 50
	for i := range uint64(overwrites) {
		if _, err := write(1+(i+1)*kv.Slots, fmt.Sprint("new ", i)); err != nil { // reuse the same slot
			t.Fatal(err)
		}
	}

	_, err = write(1, "old")
	wantErrorIs(t, "retry of the first write", err, engine.ErrResponseDropped, consensus.ErrOutcomeUnknown)
	if errors.Is(err, consensus.ErrNotApplied) {
		t.Errorf("retry of the first write: error %q must not wrap ErrNotApplied", err)
	}

	retry, err := write(1+overwrites*kv.Slots, fmt.Sprint("new ", overwrites-1))
	if err != nil {
		t.Fatalf("retry of the last write: %v", err)
	}
	if !retry.Replayed {
		t.Error("retry of the last write was not marked as a replay of the stored response")
	}

	v, err := n.Get(t.Context(), []byte("a"), engine.ReadOptions{})
	if err != nil {
		t.Fatalf("Get: %v", err)
	}
	if want := fmt.Sprint("new ", overwrites-1); string(v.Value) != want {
		t.Errorf("value after the late retries = %q, want %q", v.Value, want)
	}
	if want := first.Writes + overwrites; v.Writes != want {
		t.Errorf("after the late retries, the key has been written %d times, want %d", v.Writes, want)
	}
}

// The cluster clock tracks the leader's clock, so an idle session expires while a renewed one stays
// open.
func TestIdleSessionExpires(t *testing.T) {
	t.Parallel()
	const timeout = 5 * time.Second // long enough to renew in time on a slow machine
	c := startCluster(t, 3, clustertest.Timeouts10s, func(cfg *engine.Config) { cfg.SessionTimeout = timeout })
	n := c.Nodes[c.Leader()]

	idle, err := n.OpenSession(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	active, err := n.OpenSession(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if idle.ID == active.ID {
		t.Fatal("OpenSession returned the same ID twice")
	}
	if idle.Timeout != timeout {
		t.Fatalf("session timeout = %v, want %v", idle.Timeout, timeout)
	}

	harness.Eventually(t, "the idle session to expire", func() error {
		if err := n.RenewSession(t.Context(), active.ID); err != nil {
			t.Fatalf("renewing the active session: %v", err)
		}
		if s := n.Status(); s.Dedup.Sessions != 1 {
			return fmt.Errorf("%d sessions are open, want 1", s.Dedup.Sessions)
		}
		return nil
	})

	id := engine.DedupID{Session: idle.ID, Sequence: 1}
	_, err = n.Do(t.Context(), engine.Write{Key: []byte("a"), Value: []byte("late"), DedupID: id})
	wantErrorIs(t, "writing in the expired session", err, engine.ErrSessionUnknown, consensus.ErrOutcomeUnknown)
	err = n.RenewSession(t.Context(), idle.ID)
	wantErrorIs(t, "renewing the expired session", err, engine.ErrSessionUnknown, consensus.ErrNotApplied)

	v, err := n.Get(t.Context(), []byte("a"), engine.ReadOptions{})
	if err != nil {
		t.Fatalf("Get: %v", err)
	}
	if v.Found {
		t.Errorf("write in the expired session was executed: value = %q", v.Value)
	}
}

func TestSessionLifecycleOverHTTP(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, clustertest.Timeouts10s)
	leader := c.Leader()
	if !c.Role(leader, "").Deduplicates {
		t.Error("/primary does not report that the node deduplicates writes")
	}

	opened := c.Do("POST", c.API(leader, sessionPath), "", "Dengine-Session: new")
	mustSucceed(t, "opening a session", opened)
	if want := `","slots":1024,"timeout_ms":60000}`; !strings.HasSuffix(opened.Body, want) {
		t.Errorf("opening a session: body = %s, want suffix %s", opened.Body, want)
	}
	if opened.Header.Get("Dengine-Index") == "" {
		t.Error("opening a session: response has no Dengine-Index header")
	}

	session := c.OpenSession(leader)
	closed := c.OpenSession(leader)
	resp := c.Do("DELETE", c.API(leader, sessionPath), "", closed)
	mustSucceed(t, "closing a session", resp)
	wantBody(t, "closing a session", resp, "{}")

	// These steps depend on each other, so they are not subtests.
	follower := c.Others(leader)[0]
	for _, s := range []struct {
		name, method, path string
		node               int
		headers            []string
		status             int
		code, outcome      string
		sequence           string
	}{
		{"renew", "PUT", sessionPath, leader, []string{session}, 200, "", "", ""},
		{"high sequence number", "PUT", "/kv/a", leader, []string{session, "Dengine-Sequence: 1029"}, 200, "", "", "1029"},
		{"lower number in the same slot", "PUT", "/kv/a", leader, []string{session, "Dengine-Sequence: 5"},
			409, "response_dropped", "unknown", ""},
		{"next slot", "PUT", "/kv/a", leader, []string{session, "Dengine-Sequence: 6"}, 200, "", "", "6"},
		{"delete", "DELETE", "/kv/a", leader, []string{session, "Dengine-Sequence: 7"}, 200, "", "", "7"},
		{"failed condition", "PUT", "/kv/a", leader, []string{session, "Dengine-Sequence: 8", "If-Match: *"},
			412, "precondition_failed", "not-applied", "8"},

		{"write in a closed session", "PUT", "/kv/a", leader, []string{closed, "Dengine-Sequence: 1"},
			409, "session_unknown", "unknown", ""},
		{"renew a closed session", "PUT", sessionPath, leader, []string{closed}, 409, "session_unknown", "not-applied", ""},
		{"close a session twice", "DELETE", sessionPath, leader, []string{closed}, 200, "", "", ""},

		{"new idempotency key", "PUT", "/kv/b", leader, []string{"Idempotency-Key: k"}, 200, "", "", ""},
		{"reused key", "PUT", "/kv/c", leader, []string{"Idempotency-Key: k"}, 422, "idempotency_key_reused", "unknown", ""},
		{"reused key in a session", "PUT", "/kv/c", leader, []string{"Idempotency-Key: k", session, "Dengine-Sequence: 9"},
			422, "idempotency_key_reused", "unknown", "9"},
		{"same key with another credential", "PUT", "/kv/b", leader, []string{"Idempotency-Key: k", "Authorization: Basic x"},
			422, "idempotency_key_reused", "unknown", ""},

		{"open on a follower", "POST", sessionPath, follower, []string{"Dengine-Session: new"},
			503, "not_leader", "not-applied", ""},
		{"renew on a follower", "PUT", sessionPath, follower, []string{session}, 503, "not_leader", "not-applied", ""},
		{"write on a follower", "PUT", "/kv/a", follower, []string{session, "Dengine-Sequence: 10"},
			503, "not_leader", "not-applied", ""},
		{"unsupported method", "GET", sessionPath, leader, []string{session}, 405, "method_not_allowed", "", ""},
	} {
		resp := c.Do(s.method, c.API(s.node, s.path), "v", s.headers...)
		wantStatus(t, s.name, resp, s.status, s.code)
		wantHeader(t, s.name, resp, "Dengine-Outcome", s.outcome)
		wantHeader(t, s.name, resp, "Dengine-Sequence", s.sequence)
	}
}

// Once the table is 75% full, the client with the most idempotency keys cannot add any more. It can
// still retry, and other clients are unaffected.
func TestOneClientCannotFillIdempotencyTable(t *testing.T) {
	t.Parallel()
	const limit = 40
	tokens, secrets := clustertest.TokensFile(t, "greedy write:", "modest write:")
	secretOf := map[string]string{"greedy": secrets[0], "modest": secrets[1]}
	c := startCluster(t, 1, clustertest.Timeouts10s, func(cfg *engine.Config) { cfg.MaxIdempotencyKeys, cfg.Tokens = limit, tokens })
	put := func(client string, i int) clustertest.Response {
		return c.Do("PUT", c.API(0, "/kv/a"), "v", "Authorization: Bearer "+secretOf[client], fmt.Sprint("Idempotency-Key: ", i))
	}

	stored := 0
	rejection := clustertest.Response{Status: 200}
	for ; rejection.Status == 200; stored++ {
		rejection = put("greedy", stored)
	}
	stored--
	if stored < limit*3/4 {
		t.Errorf("client was rejected after %d idempotency keys, want at least %d", stored, limit*3/4)
	}
	wantStatus(t, "PUT over the client's share", rejection, 503, "idempotency_share_exceeded")
	wantHeader(t, "PUT over the client's share", rejection, "Dengine-Outcome", "not-applied")

	retry := put("greedy", 0)
	wantStatus(t, "retry", retry, 200, "")
	wantHeader(t, "retry", retry, "Idempotency-Replayed", "true")

	for i := range limit*9/10 - stored { // the rest is reserved for series
		wantStatus(t, fmt.Sprintf("PUT %d from another client", i), put("modest", i), 200, "")
	}
}

// The same Txn value is submitted twice when a batch turns out to be full. It must still be
// recognised as the same write.
func TestResubmittedTransactionIsDeduplicated(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).Nodes[0]
	w := engine.Write{Txn: &kv.Txn{Changes: []kv.Change{{Key: []byte("a")}}}, DedupID: engine.DedupID{Key: []byte("k")}}

	for i := range 2 {
		res, err := n.Do(t.Context(), w)
		if err != nil {
			t.Fatalf("attempt %d: %v", i+1, err)
		}
		if want := i == 1; res.Replayed != want {
			t.Errorf("attempt %d: treated as a retry = %t, want %t", i+1, res.Replayed, want)
		}
	}
}
