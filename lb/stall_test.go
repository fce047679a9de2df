package lb_test

import (
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/lb"
)

// A request whose body stalls is rejected after the body timeout. The backend sees none of a
// buffered body and only part of a streamed one. A chunked body switches to streaming when it
// stalls.
func TestStalledRequestBodyTimesOut(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ raw, outcome, backendPrefix string }{
		"buffered": {"PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 500\r\n\r\nab", "not-applied", ""},
		"chunked":  {"PUT /kv/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nab", "unknown", "truncated body: "},
		"streamed": {
			"PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 300000\r\n\r\n" + strings.Repeat("a", 200_000),
			"unknown", "truncated body: ",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr, requests, _ := recordingBackend(t, okResponse)
			cfg := withSmallLimits(serviceConfig(t, addr))
			lb.Tune(&cfg).Limits.HeaderTimeout, cfg.Limits.BodyBytes = time.Hour, 1<<20
			bal := startBalancer(t, cfg)
			bal.waitForView(t, 1, addr)

			got := sendRaw(t, bal.Addr(), tt.raw)
			wantContains(t, "response", got, "HTTP/1.1 408", "Connection: close", "Dengine-Outcome: "+tt.outcome, "timed out")

			if resp := do(t, client(t), "GET", bal.url("/next"), ""); resp.status != 200 {
				t.Errorf("request after the stalled one: got %+v, want status 200", resp)
			}
			if tt.backendPrefix != "" { // the requests use different connections, so they can arrive in either order
				got := []string{<-requests, <-requests}
				if !strings.HasPrefix(got[0], tt.backendPrefix) && !strings.HasPrefix(got[1], tt.backendPrefix) {
					t.Errorf("the backend received requests %q, want one that starts with %q", got, tt.backendPrefix)
				}
			} else if headers := <-requests; !strings.HasPrefix(headers, "GET /next") {
				t.Errorf("the backend received %q, want GET /next", headers)
			}
		})
	}
}
