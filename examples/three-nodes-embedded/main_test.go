package main

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/nodetest"
)

func TestShortenedURLsSurviveLeaderRestart(t *testing.T) {
	c := nodetest.Start(t, routes)
	expect := func(method, path, form string, status int, text string) {
		t.Helper()
		req, err := http.NewRequest(method, c.URL+path, strings.NewReader(form))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		resp, err := http.DefaultTransport.RoundTrip(req) // does not follow redirects
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()

		body, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatalf("%s %s: read body: %v", method, path, err)
		}
		if resp.StatusCode != status {
			t.Fatalf("%s %s: status = %d, want %d; body: %q", method, path, resp.StatusCode, status, body)
		}
		if !strings.Contains(string(body), text) {
			t.Fatalf("%s %s: body = %q, want it to contain %q", method, path, body, text)
		}
	}

	expect("POST", "/links", "name=go&url=https://go.dev", http.StatusCreated, "/links/go")
	expect("POST", "/links", "url=nowhere", http.StatusBadRequest, "url must be")

	c.RestartLeader()

	expect("POST", "/links", "name=go&url=https://example.org", http.StatusConflict, "taken")
	expect("GET", "/links/go", "", http.StatusFound, "https://go.dev")
	expect("GET", "/links", "", http.StatusOK, "go https://go.dev\n")
	expect("DELETE", "/links/go", "", http.StatusNoContent, "")
	expect("GET", "/links/go", "", http.StatusNotFound, "")
}
