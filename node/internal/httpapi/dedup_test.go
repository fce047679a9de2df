package httpapi_test

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestInvalidDedupHeadersAreRejected(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)
	session := openSession(c)
	const sequence, fakeSession = "Dengine-Sequence: 1", "Dengine-Session: 00112233445566778899aabbccddeeff"

	for _, tt := range []struct {
		method, path string
		headers      []string
		wantMessage  string
	}{
		{"PUT", "/kv/a", []string{session}, "Dengine-Sequence"},
		{"PUT", "/kv/a", []string{sequence}, "Dengine-Session"},
		{"PUT", "/kv/a", []string{session, "Dengine-Sequence: 0"}, "Dengine-Sequence"},
		{"PUT", "/kv/a", []string{session, "Dengine-Sequence: "}, "Dengine-Sequence"},
		{"PUT", "/kv/a", []string{session, "Dengine-Sequence: -1"}, "Dengine-Sequence"},
		{"PUT", "/kv/a", []string{session, "Dengine-Sequence: 18446744073709551616"}, "Dengine-Sequence"},
		{"PUT", "/kv/a", []string{"Dengine-Session: new", sequence}, "Dengine-Session"},
		{"PUT", "/kv/a", []string{fakeSession + "00", sequence}, "Dengine-Session"},
		{"PUT", "/kv/a", []string{strings.Replace(fakeSession, "ee", "eg", 1), sequence}, "Dengine-Session"},
		{"PUT", "/kv/a", []string{session, session, sequence}, "Dengine-Session"},
		{"PUT", "/kv/a", []string{session, sequence, sequence}, "Dengine-Sequence"},
		{"POST", "/kv", []string{"Idempotency-Key: a", "Idempotency-Key: a"}, "Idempotency-Key"},
		{"DELETE", "/kv/a", []string{"Idempotency-Key: "}, "Idempotency-Key"},
		{"DELETE", "/kv/a", []string{"Idempotency-Key: " + strings.Repeat("k", 256)}, "Idempotency-Key"},
		{"DELETE", "/kv/a", []string{"Idempotency-Key: a", "Authorization: a", "Authorization: b"}, "Authorization"},
		{"DELETE", "/kv/a", []string{"Idempotency-Key: dengine-series:a"}, "dengine-series:ID:NUMBER"},
		{"DELETE", "/kv/a", []string{"Idempotency-Key: dengine-series:a:0"}, "dengine-series:ID:NUMBER"},
		{"DELETE", "/kv/a", []string{"Idempotency-Key: dengine-series::1"}, "dengine-series:ID:NUMBER"},
		{"POST", protocol.PathSession, nil, "Dengine-Session"},
		{"POST", protocol.PathSession, []string{session}, "Dengine-Session"},
		{"PUT", protocol.PathSession, nil, "Dengine-Session"},
		{"PUT", protocol.PathSession, []string{"Dengine-Session: new"}, "Dengine-Session"},
		{"DELETE", protocol.PathSession, nil, "Dengine-Session"},
		{"DELETE", protocol.PathSession, []string{session, session}, "Dengine-Session"},
	} {
		resp := c.Do(tt.method, tt.path, `{"key":"a","value":"v"}`, tt.headers...)
		desc := fmt.Sprintf("%s %s with %q", tt.method, tt.path, tt.headers)
		wantError(t, desc, resp, 400, "bad_request")
		wantBodyContains(t, desc, resp, tt.wantMessage)
		wantHeader(t, desc, resp, "Dengine-Outcome", "not-applied")
		wantHeader(t, desc, resp, "Dengine-Sequence", "")
	}

	v, err := c.Node.Get(t.Context(), []byte("a"), engine.ReadOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if v.Found {
		t.Errorf("a rejected write was applied: value = %q, want no such key", v.Value)
	}
}

// Two clones of a process can send identical writes with the same number in a series. Replaying the
// first clone's response to the second would silently lose the second write.
func TestWriteFromClonedClientIsNotMistakenForRetry(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t)

	for _, step := range []struct {
		key    string
		status int
	}{{"a:1:x", 200}, {"a:1:x", 200}, {"a:1:y", 422}, {"a:2:y", 200}, {"a:1:x", 422}} {
		resp := c.Do("PUT", "/kv/a", "v", "Idempotency-Key: dengine-series:"+step.key)
		if resp.Status != step.status {
			t.Errorf("PUT with idempotency key %s: status = %d, want %d", step.key, resp.Status, step.status)
		}
	}
}

// When the deduplication table is full, new IDs are rejected but retries of existing ones are still
// replayed.
func TestFullDedupTableRejectsNewIDsButServesRetries(t *testing.T) {
	t.Parallel()
	c := clustertest.StartSingleWithClient(t, func(cfg *engine.Config) { cfg.MaxSessions, cfg.MaxIdempotencyKeys = 1, 1 })
	session := openSession(c)
	put := func(headers ...string) harness.Response { return c.Do("PUT", "/kv/a", "v", headers...) }
	if resp := put("Idempotency-Key: first"); resp.Status != 200 {
		t.Fatalf("first PUT: status = %d, want 200", resp.Status)
	}

	const second = "Idempotency-Key: dengine-series:a:1" // an ordinary key would exceed the client's share
	for name, resp := range map[string]harness.Response{
		"session": c.Do("POST", protocol.PathSession, "", "Dengine-Session: new"),
		"key":     put(second),
		"both":    put(second, session, "Dengine-Sequence: 1"),
		"retry":   put(second, session, "Dengine-Sequence: 1"),
	} {
		wantError(t, name, resp, 503, "deduplication_full")
		wantHeader(t, name, resp, "Dengine-Outcome", "not-applied")
		wantHeaderPresent(t, name, resp, "Retry-After")
		wantSequence := ""
		if name == "both" || name == "retry" {
			wantSequence = "1"
		}
		wantHeader(t, name, resp, "Dengine-Sequence", wantSequence)
	}

	wantStatus(t, "write in an existing session", put(session, "Dengine-Sequence: 2"), 200)
	retry := put("Idempotency-Key: first")
	wantStatus(t, "retry of the first PUT", retry, 200)
	wantHeader(t, "retry of the first PUT", retry, "Idempotency-Replayed", "true")

	metrics := c.Do("GET", c.Health("/metrics"), "").Body
	for _, line := range []string{
		"dengine_node_sessions 1",
		"dengine_node_session_responses 2",
		"dengine_node_idempotency_keys 1",
		"dengine_node_idempotency_bytes 277",
	} {
		if !strings.Contains(metrics, line+"\n") {
			t.Errorf("/metrics does not contain %q", line)
		}
	}
	want := engine.DedupStatus{Sessions: 1, Responses: 2, Keys: 1, KeyBytes: 277}
	if diff := cmp.Diff(want, c.Node.Status().Dedup); diff != "" {
		t.Errorf("deduplication status (-want +got):\n%s", diff)
	}
}

// Once a client holds most of the sessions, the rest are reserved for other clients.
func TestOneClientCannotTakeAllSessions(t *testing.T) {
	t.Parallel()
	harness.RequireAddress(t, "127.0.0.2")
	c := clustertest.StartSingleWithClient(t, func(cfg *engine.Config) { cfg.MaxSessions = 8 })
	open := func(c *clustertest.Client) int {
		return c.Do("POST", protocol.PathSession, "", "Dengine-Session: new").Status
	}

	for i := range 6 {
		if status := open(c); status != 200 {
			t.Errorf("session %d: status = %d, want 200", i+1, status)
		}
	}
	if status := open(c); status != 503 {
		t.Errorf("seventh session from the same client: status = %d, want 503", status)
	}

	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	other := clustertest.NewClient(t, c.Server)
	other.HTTP.Transport = &http.Transport{DisableKeepAlives: true, DialContext: dialer.DialContext}
	if status := open(other); status != 200 {
		t.Errorf("first session from another client: status = %d, want 200", status)
	}
}

// Anyone who knows a session's ID can use its sequence numbers, so the ID must only ever appear in
// the response that opens the session.
func TestSessionIDsAreSecret(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.DebugLevel)
	c := clustertest.NewClient(t, clustertest.StartSingleWithLogger(t, zap.New(core)))
	session := openSession(c)
	id := strings.TrimPrefix(session, "Dengine-Session: ")

	seen := map[string]string{
		"write":    fmt.Sprint(c.Do("PUT", "/kv/a", "v", session, "Dengine-Sequence: 1")),
		"retry":    fmt.Sprint(c.Do("PUT", "/kv/a", "v", session, "Dengine-Sequence: 1")),
		"error":    fmt.Sprint(c.Do("PUT", "/kv/a", "v", session)),
		"too long": fmt.Sprint(c.Do("PUT", "/kv/a", "v", session+"0", "Dengine-Sequence: 1")),
		"typo":     fmt.Sprint(c.Do("PUT", "/kv/a", "v", session[:len(session)-1]+"g", "Dengine-Sequence: 1")),
		"close":    fmt.Sprint(c.Do("DELETE", protocol.PathSession, "", session)),
		"unknown":  fmt.Sprint(c.Do("PUT", "/kv/a", "v", session, "Dengine-Sequence: 2")),
		"status":   c.Do("GET", c.Health("/status"), "").Body,
		"metrics":  c.Do("GET", c.Health("/metrics"), "").Body,
		"log":      fmt.Sprint(logs.All()),
	}

	if len(logs.All()) == 0 {
		t.Error("nothing was logged, so the log cannot be checked for leaks")
	}
	for name, text := range seen {
		if strings.Contains(strings.ToLower(text), id[:31]) {
			t.Errorf("%s: output leaks the session ID", name)
		}
	}

	secret := engine.SessionID{0xab}
	formatted := fmt.Sprintf("%v %+v %#v %s", secret, engine.Session{ID: secret}, secret, secret)
	if strings.Contains(formatted, "171") || strings.Contains(formatted, "ab") {
		t.Errorf("formatted session ID = %s, want it redacted", formatted)
	}
}

// A gateway's credential can be renewed between retries. It could also be another user's, who must not
// receive the stored response.
func TestRetryWithAnotherUnverifiedCredentialIsRejected(t *testing.T) {
	t.Parallel()
	nodes := clustertest.Start(t, 3, clustertest.Timeouts10s)
	leader := nodes.Leader()

	for name, node := range map[string]int{"leader": leader, "follower": (leader + 1) % 3} {
		c := clustertest.NewClient(t, nodes.Servers[node])
		for _, key := range []string{name, "dengine-series:" + name + ":1"} {
			add := `"then":[{"add":"` + key + `","by":1}]`
			alone := func(headers ...string) harness.Response {
				return c.Do("POST", "/kv/txn", "{"+add+"}", append(headers, "Idempotency-Key: "+key)...)
			}
			batched := func(headers ...string) harness.Response {
				return c.Do("POST", "/kv/batch", `{"writes":[{"idempotency_key":"`+key+`",`+add+`}]}`, headers...)
			}

			wantBodyContains(t, key+", first attempt", batched("Authorization: Bearer one"), `"status":200`)
			wantError(t, key+", renewed", alone("Authorization: Bearer two"), 422, "idempotency_key_reused")
			wantError(t, key+", no credential", alone(), 422, "idempotency_key_reused")
			wantBodyContains(t, key+", renewed in a batch", batched("Authorization: Bearer two"), `"status":422`)
			wantHeader(t, key+", same credential", alone("Authorization: Bearer one"), "Idempotency-Replayed", "true")
			wantBody(t, key, c.Do("GET", "/kv/"+key+"?raw", ""), "1")
		}
	}
}
