package httpapi

import (
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/test/harness"
)

// Each response is counted once, whether it is sent over a mux or over a connection of its own.
func TestResponsesAreCounted(t *testing.T) {
	t.Parallel()
	s := alone(t)
	for _, c := range []struct {
		request, body string
		header        string
		of            class
		status        int
	}{
		{"PUT /kv/a", "v", "", classWrite, 200},
		{"PUT /kv/a", "v", "If-None-Match: *", classWrite, 412},
		{"GET /kv/a", "", "", classRead, 200},
		{"GET /kv/a?consistency=eventual", "", "", classRead, 200},
		{"GET /kv/none", "", "", classRead, 404},
		{"GET /kv?limit=0", "", "", classRead, 400},
		{"POST /kv/get", `{"keys":["a"]}`, "Content-Type: application/json", classRead, 200},
		{"DELETE /kv/a", "", "", classWrite, 200},
		{"PUT /kv/a", "v", "Dengine-Session: x", classWrite, 400},
		{"POST /dengine/session", "", "Dengine-Session: new", classOther, 200},
		{"GET /nothing", "", "", classOther, 404},
	} {
		before := snapshot(&s.api.responseCounts)
		method, path, _ := strings.Cut(c.request, " ")
		var headers []string
		if c.header != "" {
			headers = []string{c.header}
		}
		a, err := harness.Ask(http.DefaultClient, method, "http://"+s.Addr()+path, c.body, headers...)
		if err != nil || a.Status != c.status {
			t.Errorf("%s: %+v, %v, want status %d", c.request, a, err, c.status)
		}
		before[c.of][c.status/100]++
		if now := snapshot(&s.api.responseCounts); now != before {
			t.Errorf("%s %s: counted %v, want %v", c.request, c.header, now, before)
		}
	}
}

func snapshot(a *responseCounts) (out [classWrite + 1][6]uint64) {
	for of := range a {
		for i := range a[of] {
			out[of][i] = a[of][i].Load()
		}
	}
	return out
}
