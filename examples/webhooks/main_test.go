package main

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/nodetest"
)

// waitTimeout keeps a failing test from hanging.
const waitTimeout = time.Minute

// service is a test cluster with two users, ada and bob. Each user's API key is the same as their
// name.
type service struct {
	*nodetest.Cluster
	t *testing.T
}

func start(t *testing.T) service {
	t.Helper()
	s := service{nodetest.Start(t, setup), t}
	s.update(func(tx *node.Tx) {
		tx.Put(apiKeyEntry("ada"), "ada")
		tx.Put(apiKeyEntry("bob"), "bob")
	})
	return s
}

func apiKeyEntry(apiKey string) string {
	return fmt.Sprintf("apikey/%x", sha256.Sum256([]byte(apiKey)))
}

func (s service) update(f func(*node.Tx)) {
	s.t.Helper()
	if err := s.Nodes[0].Update(s.t.Context(), func(tx *node.Tx) error { f(tx); return nil }); err != nil {
		s.t.Fatal(err)
	}
}

// send sends a request and checks the response status. If out is not nil, it decodes the body into
// out.
func (s service) send(request, apiKey, idempotencyKey, body string, status int, out any) {
	s.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	req, _ := http.NewRequest(method, s.URL+path, strings.NewReader(body))
	req.Header.Set("X-Api-Key", apiKey)
	if idempotencyKey != "" {
		req.Header.Set("Idempotency-Key", idempotencyKey)
	}

	client := http.Client{Timeout: waitTimeout}
	resp, err := client.Do(req)
	if err != nil {
		s.t.Error(err)
		return
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	if err != nil {
		s.t.Errorf("%s as %s: read body: %v", request, apiKey, err)
		return
	}
	if resp.StatusCode != status {
		s.t.Errorf("%s as %s: status = %d, want %d; body: %q", request, apiKey, resp.StatusCode, status, text)
		return
	}
	if out == nil {
		return
	}
	if err := json.Unmarshal(text, out); err != nil {
		s.t.Errorf("%s as %s: decode %q: %v", request, apiKey, text, err)
	}
}

// jobAt returns the request body for a job that is due at the given time.
func jobAt(url string, at time.Time) string {
	return fmt.Sprintf(`{"url":%q,"body":"hello","at":%q}`, url, at.Format(time.RFC3339Nano))
}

var futureJob = jobAt("http://127.0.0.1:1/", time.Now().Add(24*time.Hour))

func TestJobsAreScopedToUser(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.send("POST /jobs", "eve", "", futureJob, http.StatusUnauthorized, nil)
	s.send("POST /jobs", "ada", "", `{"url":"nowhere"}`, http.StatusBadRequest, nil)

	for _, user := range []string{"ada", "bob", "ada"} { // the last request is a retry
		var j job
		s.send("POST /jobs", user, "k", futureJob, http.StatusCreated, &j)
		if j.User != user {
			t.Errorf("job owner = %q, want %q", j.User, user)
		}
		if want := "000000000001"; j.ID != want {
			t.Errorf("%s's job ID = %q, want %q", user, j.ID, want)
		}
	}

	s.update(func(tx *node.Tx) { tx.Delete(apiKeyEntry("ada")) })
	s.send("POST /jobs", "ada", "k", futureJob, http.StatusUnauthorized, nil)
}

// Conflicting requests each create exactly one job and increment the metric once. Paging returns
// every job exactly once.
func TestConcurrentRequestsEachCreateOneJob(t *testing.T) {
	t.Parallel()
	s := start(t)

	const jobs = 45
	var clients sync.WaitGroup
	for range 5 {
		clients.Go(func() {
			for range jobs / 5 {
				s.send("POST /jobs", "ada", "", futureJob, http.StatusCreated, nil)
			}
		})
	}
	clients.Wait()

	want := jobs
	for next, first := "", true; first || next != ""; first = false {
		var page struct {
			Jobs []job
			Next string
		}
		s.send("GET /jobs?before="+next, "ada", "", "", http.StatusOK, &page)
		for _, j := range page.Jobs {
			if j.ID != fmt.Sprintf("%012d", want) {
				t.Fatalf("listed job ID = %s, want %d", j.ID, want)
			}
			want--
		}
		next = page.Next
	}
	if want != 0 {
		t.Errorf("listed %d jobs, want %d", jobs-want, jobs)
	}

	created := 0.0
	for _, n := range s.Nodes {
		families, _ := n.Metrics().Gather()
		for _, f := range families {
			if f.GetName() == "webhooks_jobs_created_total" {
				created += f.GetMetric()[0].GetCounter().GetValue()
			}
		}
	}
	if created != jobs {
		t.Errorf("webhooks_jobs_created_total = %v, want %d", created, jobs)
	}
}

// A job is delivered once it is due, despite a corrupt job, a failed attempt and a leader restart.
func TestWebhookIsDeliveredDespiteFailures(t *testing.T) {
	t.Parallel()
	at := time.Now().Add(200 * time.Millisecond).Truncate(time.Millisecond)
	var calls atomic.Int64
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if string(body) != "hello" {
			t.Errorf("webhook body = %q, want hello", body)
		}
		if got, want := r.Header.Get("Idempotency-Key"), "ada/000000000001"; got != want {
			t.Errorf("Idempotency-Key = %q, want %q", got, want)
		}
		if early := time.Until(at); early > 0 {
			t.Errorf("webhook was called %v before its scheduled time", early)
		}
		if calls.Add(1) == 1 {
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	t.Cleanup(receiver.Close)

	s := start(t)
	s.update(func(tx *node.Tx) { tx.Put("due/corrupt", "job/missing") })
	s.send("POST /jobs", "ada", "", jobAt(receiver.URL, at), http.StatusCreated, nil)
	s.RestartLeader()

	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	err := s.Nodes[0].View(ctx, func(tx *node.Tx) error {
		if record, _ := tx.Get("job/ada/000000000001"); !strings.Contains(record, `"delivered"`) {
			return node.ErrNotYet
		}
		return nil
	})
	if err != nil {
		t.Fatalf("wait for delivery: %v", err)
	}
	if got := calls.Load(); got < 2 {
		t.Errorf("job was marked as delivered after %d webhook calls, want at least 2", got)
	}
}

// A call only succeeds if the receiver accepted a POST that included the body.
func TestWebhookFollowsOnlyRedirectsThatKeepBody(t *testing.T) {
	t.Parallel()
	for status, want := range map[int]bool{301: false, 302: false, 303: false, 307: true, 308: true} {
		mux := http.NewServeMux()
		mux.Handle("/old", http.RedirectHandler("/new", status))
		mux.HandleFunc("/new", func(http.ResponseWriter, *http.Request) {})
		receiver := httptest.NewServer(mux)
		j := job{URL: receiver.URL + "/old", Body: "hello"}
		if got := j.call(t.Context()); got != want {
			t.Errorf("after a %d redirect, webhook delivered = %v, want %v", status, got, want)
		}
		receiver.Close()
	}
}

// nextKey waits for a webhook call and returns its Idempotency-Key.
func nextKey(t *testing.T, keys <-chan string) (key string) {
	t.Helper()
	select {
	case key = <-keys:
	case <-time.After(waitTimeout):
		t.Fatalf("the webhook was not called within %v", waitTimeout)
	}
	return key
}

// If the leader crashes during a call, the next leader retries it with the same Idempotency-Key.
func TestWebhookIsRetriedAfterLeaderCrashes(t *testing.T) {
	t.Parallel()
	keys := make(chan string, maxAttempts)
	var calls atomic.Int64
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		keys <- r.Header.Get("Idempotency-Key")
		if calls.Add(1) == 1 {
			<-r.Context().Done()
		}
	}))
	t.Cleanup(receiver.Close)

	s := start(t)
	s.send("POST /jobs", "ada", "", jobAt(receiver.URL, time.Now()), http.StatusCreated, nil)
	first := nextKey(t, keys)

	s.CrashLeader()
	if second := nextKey(t, keys); second != first {
		t.Errorf("Idempotency-Key on retry = %q, want %q", second, first)
	}
}
