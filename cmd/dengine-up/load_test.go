package main_test

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

func TestLoadFailsIfEveryRequestFails(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	s.run(0, "dengine-node token shop read: write: >tokens 2>secret")
	s.up("--nodes 1 --node-arg=--tokens=tokens")

	s.expect(1, "dengine-up load --for 1s", "every request failed")
	s.expect(0, "dengine-up load --for 1s /kv/a", "401")
	s.run(0, "DENGINE_TOKEN=$(grep -o 'dng_[^ ]*' secret | head -1) dengine-up load --for 1s")
}

func TestLoadWithholdsTokenIfUserExpectsTLS(t *testing.T) {
	t.Parallel()
	var sawToken atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" {
			sawToken.Store(true)
		}
	}))
	defer server.Close()
	s := newSession(t)
	const loadAt = "DENGINE_TOKEN=dng_secret dengine-up load --for 1s --at "
	load := loadAt + server.URL + " /"

	s.expect(1, loadAt+server.Listener.Addr().String()+" /", "no scheme")
	s.expect(0, "DENGINE_CERTS=certs "+load, "not sending DENGINE_TOKEN unencrypted")
	if sawToken.Load() {
		t.Error("load sent the token unencrypted although the user may expect TLS")
	}

	s.run(0, load)
	if !sawToken.Load() {
		t.Error("load withheld the token although DENGINE_CERTS is not set")
	}
}
