package httpapi_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/httpapi"
	"github.com/dengine/dengine/test/harness"
)

// Each response must be counted exactly once, under the right class and status.
func TestResponsesAreCounted(t *testing.T) {
	t.Parallel()
	s := clustertest.Alone(t)

	for _, c := range []struct {
		request, body string
		header        string
		of            httpapi.Class
		status        int
	}{
		{"PUT /kv/a", "v", "", httpapi.ClassWrite, 200},
		{"PUT /kv/a", "v", "If-None-Match: *", httpapi.ClassWrite, 412},
		{"GET /kv/a", "", "", httpapi.ClassRead, 200},
		{"GET /kv/a?consistency=eventual", "", "", httpapi.ClassRead, 200},
		{"GET /kv/none", "", "", httpapi.ClassRead, 404},
		{"GET /kv?limit=0", "", "", httpapi.ClassRead, 400},
		{"POST /kv/get", `{"keys":["a"]}`, "Content-Type: application/json", httpapi.ClassRead, 200},
		{"DELETE /kv/a", "", "", httpapi.ClassWrite, 200},
		{"PUT /kv/a", "v", "Dengine-Session: x", httpapi.ClassWrite, 400},
		{"POST /dengine/session", "", "Dengine-Session: new", httpapi.ClassOther, 200},
		{"GET /nothing", "", "", httpapi.ClassOther, 404},
	} {
		before := s.API.ResponseCounts()
		method, path, _ := strings.Cut(c.request, " ")
		var headers []string
		if c.header != "" {
			headers = []string{c.header}
		}

		a, err := harness.Ask(http.DefaultClient, method, "http://"+s.Addr()+path, c.body, headers...)
		if err != nil {
			t.Errorf("%s: %v", c.request, err)
			continue
		}
		wantStatus(t, c.request, a, c.status)

		before[c.of][c.status/100]++
		if now := s.API.ResponseCounts(); now != before {
			t.Errorf("%s %s: response counts = %v, want %v", c.request, c.header, now, before)
		}
	}
}
