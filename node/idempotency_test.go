package node_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/dengine/dengine/node"
	"github.com/dengine/dengine/node/nodetest"
	"github.com/dengine/dengine/test/harness"
)

func TestResponseIsReplayedOnlyIfHeadersMatch(t *testing.T) {
	t.Parallel()
	checkHeaders := middlewareFunc(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		next.ServeHTTP(w, r)
		for name := range w.Header() {
			if strings.HasPrefix(name, "Dengine-") {
				t.Errorf("middleware saw the response header %s", name)
			}
		}
	})
	c := nodetest.Start(t, func(n *node.Node) {
		n.HandleTx("POST /bare", countPath)
		n.HandleTx("POST /wrapped", countPath, checkHeaders)
	})

	for _, path := range []string{"/bare", "/wrapped"} {
		post := func(headers ...string) harness.Response {
			return send(t, "POST", c.URL+path, append(headers, "Idempotency-Key: "+path)...)
		}
		wantBody(t, path, post("X-Api-Key: ada", "X-Tenant: a"), "1")

		for _, headers := range [][]string{
			{"X-Api-Key: bob", "X-Tenant: a"},
			{"X-Api-Key: ada", "X-Tenant: b"},
			{"X-Api-Key: a", "X-Tenant: ada"},
			{"X-Api-Key: ada"},
			{},
		} {
			resp := post(headers...)
			what := fmt.Sprintf("%s with headers %q", path, headers)
			wantCode(t, what, resp, "idempotency_key_reused")
			wantHeader(t, what, resp, "Idempotency-Replayed", "")
		}

		retry := post("x-tenant: a", "X-Api-Key: ada")
		wantBody(t, "retry of "+path, retry, "1")
		wantHeader(t, "retry of "+path, retry, "Idempotency-Replayed", "true")
	}
}

func TestOnlyTransportTracingAndRetryHeadersMayChangeInRetry(t *testing.T) {
	t.Parallel()
	_, url := startNode(t, node.Config{}, func(n *node.Node) { n.HandleTx("POST /{name}", countPath) })
	mayChange := []string{
		"Accept-Encoding", "Date", "Via", "Forwarded", "X-Forwarded-For", "X-Forwarded-Proto", "X-Real-IP", "CF-Ray",
		"X-Request-Id", "X-Correlation-ID", "traceparent", "tracestate", "baggage", "X-B3-TraceId", "X-Amzn-Trace-Id",
		"sentry-trace", "x-datadog-parent-id", "x-envoy-attempt-count", "x-envoy-expected-rq-timeout-ms",
		"x-envoy-external-address", "X-Retry-Count", "X-Stainless-Retry-Count", "Retry-Attempt", "amz-sdk-request",
	}
	mustMatch := []string{
		"X-Api-Key", "Remote-User", "X-Forwarded-User", "X-Forwarded-Client-Cert", "X-Auth-Request-Email",
		"CF-Access-Jwt-Assertion", "x-envoy-original-path", "X-Trace-Api-Key", "X-Request-User", "Content-Owner",
	}

	for _, name := range slices.Concat(mayChange, mustMatch) {
		wantBody(t, name, send(t, "POST", url+"/"+name, "Idempotency-Key: "+name, name+": 1"), "1")
		second := send(t, "POST", url+"/"+name, `Idempotency-Key: "`+name+`"`, name+": 2")
		if slices.Contains(mayChange, name) {
			wantBody(t, "different "+name, second, "1")
		} else {
			wantCode(t, "different "+name, second, "idempotency_key_reused")
		}
	}
}

// Neither request finds a stored response before its handler runs, so the state machine does the replay.
func TestConcurrentRequestDoesNotGetResponseOfAnotherUser(t *testing.T) {
	t.Parallel()
	var running sync.WaitGroup
	running.Add(2)
	_, url := startNode(t, node.Config{}, func(n *node.Node) {
		n.HandleTx("POST /", func(_ *node.Tx, w http.ResponseWriter, r *http.Request) {
			running.Done()
			running.Wait()
			fmt.Fprint(w, r.Header.Get("X-Api-Key"))
		})
	})

	var ada, bob harness.Response
	var clients sync.WaitGroup
	clients.Go(func() { ada = send(t, "POST", url, "Idempotency-Key: k", "X-Api-Key: ada") })
	clients.Go(func() { bob = send(t, "POST", url, "Idempotency-Key: k", "X-Api-Key: bob") })
	clients.Wait()

	if ada.Body == "ada" {
		wantCode(t, "bob, who came second", bob, "idempotency_key_reused")
		return
	}
	wantBody(t, "bob, who came first", bob, "bob")
	wantCode(t, "ada, who came second", ada, "idempotency_key_reused")
}
