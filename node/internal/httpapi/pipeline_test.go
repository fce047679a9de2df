package httpapi_test

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"net"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/httpapi"
	"github.com/dengine/dengine/test/fuzzing"
	"github.com/dengine/dengine/test/harness"
)

// This test cannot run in parallel, because it would count other tests' allocations.
func TestEventuallyConsistentReadDoesNotAllocate(t *testing.T) {
	if harness.Race {
		t.Skip("the race detector allocates")
	}

	s := clustertest.StartSingle(t)
	seedKeys(t, s)
	c, err := net.Dial("tcp", s.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	response := make([]byte, 4096)
	for _, accept := range []string{"*/*", httpapi.BinaryType} {
		request := []byte("GET /kv/quoted?consistency=eventual HTTP/1.1\r\nHost: x\r\nUser-Agent: y\r\nAccept: " + accept + "\r\n\r\n")
		read := func() {
			_, _ = c.Write(request)
			if _, err := c.Read(response); err != nil {
				t.Fatal(err)
			}
			if !bytes.HasPrefix(response, []byte("HTTP/1.1 200")) {
				t.Fatalf("response = %.40q, want status 200", response)
			}
		}

		// The node's timers allocate too, which adds up where system calls are slow. Take the best
		// of many short samples: an allocation in the read path would show up in all of them.
		got := math.Inf(1)
		for i := 0; i < 200 && got > 0; i++ {
			got = min(got, testing.AllocsPerRun(5, read))
		}
		if got >= 1 {
			t.Errorf("GET with Accept %s: got %v allocations, want less than 1", accept, got)
		}
	}
}

// Responses to pipelined requests must come back in order, and reads that arrive together should
// share one read index round.
func TestPipelinedRequestsAreAnsweredInOrder(t *testing.T) {
	t.Parallel()
	s := clustertest.StartSingle(t)
	seedKeys(t, s)

	const numKeys = 200
	var in strings.Builder
	var want []string
	add := func(request, body, response string) {
		fmt.Fprintf(&in, "%s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", request, len(body), body)
		want = append(want, response)
	}
	for i := range numKeys {
		add(fmt.Sprintf("PUT /kv/k%d", i), fmt.Sprintf("v%d", i), "{}")
	}
	for i := range numKeys {
		add(fmt.Sprintf("GET /kv/k%d", i), "", fmt.Sprintf(`{"value":"v%d"}`, i))
	}

	// An empty response means that the request should fail, except for HEAD.
	add("DELETE /kv/k0", "", "{}")
	add("PUT /kv/k1?ttl=1", "", "")
	add("PUT /kv/k1", "", "{}")
	add("GET /kv/k0", "", "")
	add("HEAD /kv/k1", "", "")
	add("GET /kv/longer", "", `{"value":"`+strings.Repeat("x", httpapi.LargeBodyBytes+1)+`"}`)
	add("GET /kv/k1?consistency=eventual", "", `{"value":""}`)
	add("POST /kv", "", "")
	add("PUT /kv/k2", "", "{}")

	rounds := counterValue(t, s, "read_rounds_total")
	in.WriteString("GET /kv/k3 HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	want = append(want, `{"value":"v3"}`)
	c := clustertest.Dial(t, s.Addr()) // don't half-close, or the queued writes would be dropped
	if _, err := io.WriteString(c, in.String()); err != nil {
		t.Fatal(err)
	}
	out, err := io.ReadAll(c)
	if err != nil {
		t.Fatal(err)
	}

	responses := fuzzing.ParseResponses(t, []byte(in.String()), out)
	if len(responses) != len(want) {
		t.Fatalf("sent %d requests but got %d responses", len(want), len(responses))
	}
	for i, resp := range responses {
		desc := fmt.Sprintf("request %d (%s %s)", i, resp.Request.Method, resp.Request.Target)
		if want[i] == "" && resp.Request.Method != "HEAD" {
			if resp.Status < 400 {
				t.Errorf("%s: status = %d, want an error", desc, resp.Status)
			}
			continue
		}
		if resp.Status != 200 {
			t.Errorf("%s: status = %d, want 200", desc, resp.Status)
		}
		if got := strings.TrimSpace(string(resp.Body)); got != want[i] {
			t.Errorf("%s: body = %.100q, want %.100q", desc, got, want[i])
		}
	}

	if rounds = counterValue(t, s, "read_rounds_total") - rounds; rounds > numKeys/10 {
		t.Errorf("%d pipelined reads needed %d leadership checks, want at most %d", numKeys, rounds, numKeys/10)
	}
}

// A client must not be able to exhaust the node's memory by requesting large responses and never
// reading them.
func TestLargeResponsesRespectMemoryLimit(t *testing.T) {
	t.Parallel()
	s := clustertest.StartSingle(t)
	seedKeys(t, s)
	limits := s.API.Limits()
	limits.MemoryBytes = 2 * httpapi.LargeBodyBytes
	s.API.Server().SetLimits(limits)

	for request, status := range map[string]int{
		"GET /kv/longest": 503, "GET /kv/longer": 200, "HEAD /kv/longest": 200, "GET /kv?prefix=l": 503, "GET /kv?prefix=a": 200,
	} {
		out := string(send(t, s, []byte(request+" HTTP/1.1\r\nHost: x\r\n\r\n")))
		if !strings.HasPrefix(out, fmt.Sprintf("HTTP/1.1 %d ", status)) {
			t.Errorf("%s: response = %.300q, want status %d", request, out, status)
		}
		if status != 503 {
			continue
		}
		for _, want := range []string{`"overloaded"`, "Retry-After: 1"} {
			if !strings.Contains(out, want) {
				t.Errorf("%s: response = %.300q, want it to contain %s", request, out, want)
			}
		}
	}

	harness.Eventually(t, "all reserved memory to be released", func() error {
		if n := s.API.Server().Stats().Memory; n != 0 {
			return fmt.Errorf("%d bytes are still reserved", n)
		}
		return nil
	})
}
