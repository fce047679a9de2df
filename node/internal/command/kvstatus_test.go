package command_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
)

// startFake starts a server that gives the same JSON response to every request, and counts them.
func startFake(t *testing.T, status int, outcome, body string) (url string, requests *atomic.Int32) {
	requests = new(atomic.Int32)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.Header().Set("Content-Type", "application/json")
		if outcome != "" {
			w.Header().Set("Dengine-Outcome", outcome)
		}
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}))
	t.Cleanup(server.Close)
	return server.URL, requests
}

// A proxy may have altered the response to a write that was applied.
func TestUnrecognisedResponseToWriteIsUnknownOutcome(t *testing.T) {
	url, _ := startFake(t, http.StatusOK, "", "<html>")
	for _, args := range [][]string{{"put", "a", "1"}, {"add", "a"}, {"delete", "a"}, {"delete", "--prefix", "a"}} {
		start(t, url, append([]string{"kv", "--timeout", "1s"}, args...)...).wantExit(4, "")
	}
	startWithInput(t, url, `{"then":[{"delete":"a"}]}`, "kv", "--timeout", "1s", "txn").wantExit(4, "")
}

func TestKVDoesNotBypassBalancerThatRefusesCluster(t *testing.T) {
	balancer, _ := startFake(t, http.StatusServiceUnavailable, "not-applied", `{"error":"other_cluster","message":"no data"}`)
	node, requests := startFake(t, http.StatusNotFound, "", `{"error":"not_found"}`)

	start(t, balancer+","+node, "kv", "--timeout", "1s", "get", "a").wantExit(1, "")
	start(t, balancer+","+node, "kv", "--timeout", "1s", "put", "a", "1").wantExit(1, "")
	if n := requests.Load(); n != 0 {
		t.Errorf("the node received %d requests, want none", n)
	}
}

func TestCommandsWithCertificatesRefusePlainHTTP(t *testing.T) {
	dir := t.TempDir()
	if _, err := certs.Issue(dir, time.Now(), false, certs.Host{Kind: certs.Node, Name: "n1"}); err != nil {
		t.Fatal(err)
	}
	t.Setenv("DENGINE_TOKEN", "dng_secret")
	url, requests := startFake(t, http.StatusTeapot, "", "")

	start(t, url, "kv", "--certs", dir, "get", "a").wantExit(1, "")
	start(t, url, "lock", "--certs", dir, "a", "--", "true").wantExit(1, "")
	start(t, url, "backup", "--certs", dir, "--at", url).wantExit(1, "")
	if n := requests.Load(); n != 0 {
		t.Errorf("%d requests were sent unencrypted, want none", n)
	}
}

func TestTokenWithoutCertificatesRequiresScheme(t *testing.T) {
	t.Setenv("DENGINE_TOKEN", "dng_secret")
	url, requests := startFake(t, http.StatusTeapot, "", "")
	address := strings.TrimPrefix(url, "http://")

	start(t, address, "kv", "get", "a").wantExit(1, "")
	start(t, url, "kv", "--url", address, "get", "a").wantExit(1, "")
	start(t, address, "lock", "a", "--", "true").wantExit(1, "")
	if n := requests.Load(); n != 0 {
		t.Errorf("%d requests were sent unencrypted, want none", n)
	}

	start(t, url, "kv", "get", "a").wantExit(1, "")
	if requests.Load() == 0 {
		t.Error("no request was sent to an address with a scheme")
	}
}

func TestZeroTTLIsRefused(t *testing.T) {
	url, requests := startFake(t, http.StatusTeapot, "", "")
	start(t, url, "kv", "put", "--ttl", "0s", "a", "1").wantExit(1, "")
	start(t, url, "kv", "add", "--ttl", "0", "a").wantExit(1, "")
	if n := requests.Load(); n != 0 {
		t.Errorf("%d requests were sent, want none", n)
	}
}
