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
func TestStalledBody(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ raw, outcome, arrives string }{
		"buffered": {"PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 500\r\n\r\nab", "not-applied", ""},
		"chunked":  {"PUT /kv/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nab", "unknown", "truncated body: "},
		"streamed": {
			"PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 300000\r\n\r\n" + strings.Repeat("a", 200_000),
			"unknown", "truncated body: ",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr, heads, _ := recorder(t, okResponse)
			cfg := small(foreign(t, addr))
			lb.Tune(&cfg).Limits.HeaderTimeout, cfg.Limits.BodyBytes = time.Hour, 1<<20
			p := start(t, cfg)
			p.settled(t, 1, addr)

			got := raw(t, p.Addr(), c.raw)
			wantContains(t, "response", got, "HTTP/1.1 408", "Connection: close", "Dengine-Outcome: "+c.outcome, "timed out")

			if r := do(t, client(t), "GET", p.url("/next"), ""); r.status != 200 {
				t.Errorf("next request: got %+v, want 200", r)
			}
			if c.arrives != "" { // the requests use different connections, so they can arrive in either order
				if got := []string{<-heads, <-heads}; !strings.HasPrefix(got[0], c.arrives) && !strings.HasPrefix(got[1], c.arrives) {
					t.Errorf("the backend received %q, want one that starts with %q", got, c.arrives)
				}
			} else if head := <-heads; !strings.HasPrefix(head, "GET /next") {
				t.Errorf("the backend received %q, want GET /next", head)
			}
		})
	}
}
