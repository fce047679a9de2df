package lb_test

import (
	"cmp"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/lb"
)

// The helpers in this file do not stop the test on failure, so they are safe to call from any goroutine.

func wantEqual[T comparable](t testing.TB, name string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s = %v, want %v", name, got, want)
	}
}

func wantAtLeast[T cmp.Ordered](t testing.TB, name string, got, minimum T) {
	t.Helper()
	if got < minimum {
		t.Errorf("%s = %v, want at least %v", name, got, minimum)
	}
}

func wantPrefix(t testing.TB, name, got, prefix string) {
	t.Helper()
	if !strings.HasPrefix(got, prefix) {
		t.Errorf("%s = %q, want prefix %q", name, got, prefix)
	}
}

func wantContains(t testing.TB, name, got string, substrings ...string) {
	t.Helper()
	for _, s := range substrings {
		if !strings.Contains(got, s) {
			t.Errorf("%s = %q, want it to contain %q", name, got, s)
		}
	}
}

func wantNotContains(t testing.TB, name, got string, substrings ...string) {
	t.Helper()
	for _, s := range substrings {
		if strings.Contains(got, s) {
			t.Errorf("%s = %q, want it not to contain %q", name, got, s)
		}
	}
}

func wantStatus(t testing.TB, resp response, want int) {
	t.Helper()
	if resp.status != want {
		t.Errorf("%s: status = %d, want %d; body: %.500q", resp.request, resp.status, want, resp.body)
	}
}

func wantBody(t testing.TB, resp response, want string) {
	t.Helper()
	if resp.body != want {
		t.Errorf("%s: body = %.500q, want %q", resp.request, resp.body, want)
	}
}

func wantBodyContains(t testing.TB, resp response, want string) {
	t.Helper()
	wantContains(t, resp.request+": body", resp.body, want)
}

func wantCode(t testing.TB, resp response, want string) {
	t.Helper()
	if got := resp.code(); got != want {
		t.Errorf("%s: error code = %q, want %q", resp.request, got, want)
	}
}

// wantHeader checks a response header. A missing header is treated as empty.
func wantHeader(t testing.TB, resp response, name, want string) {
	t.Helper()
	if got := resp.header.Get(name); got != want {
		t.Errorf("%s: %s = %q, want %q", resp.request, name, got, want)
	}
}

func wantOutcome(t testing.TB, resp response, want string) {
	t.Helper()
	wantHeader(t, resp, "Dengine-Outcome", want)
}

func wantRetryAfter(t testing.TB, resp response) {
	t.Helper()
	if resp.header.Get("Retry-After") == "" {
		t.Errorf("%s: Retry-After header is missing", resp.request)
	}
}

// wantOK checks that resp has status 200 and the given body.
func wantOK(t testing.TB, resp response, body string) {
	t.Helper()
	wantStatus(t, resp, http.StatusOK)
	wantBody(t, resp, body)
}

// wantError checks that resp has the given status and error code.
func wantError(t testing.TB, resp response, status int, code string) {
	t.Helper()
	wantStatus(t, resp, status)
	wantCode(t, resp, code)
}

// wantState checks that be is in the given state and that its reason contains the given text.
func wantState(t testing.TB, be lb.BackendStatus, state, reason string) {
	t.Helper()
	name := "backend " + cmp.Or(be.ID, be.HTTP)
	wantEqual(t, name+": state", be.State, state)
	wantContains(t, name+": reason", be.Reason, reason)
}

// checkEchoesPath sends a request and verifies that it succeeds with its own path as the response
// body. It reports whether the check passed.
func checkEchoesPath(t testing.TB, c *http.Client, bal *testBalancer, method, path, body string) bool {
	t.Helper()
	resp, err := tryDo(c, method, bal.url(path), body)
	if err != nil {
		t.Errorf("%s %s: %v", method, path, err)
		return false
	}

	wantOK(t, resp, path)
	return resp.status == http.StatusOK && resp.body == path
}
