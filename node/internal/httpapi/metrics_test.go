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
func TestResponsesAreCountedByRequestTypeAndStatus(t *testing.T) {
	t.Parallel()
	s := clustertest.StartSingle(t)

	for _, tt := range []struct {
		request, body string
		header        string
		class         httpapi.Class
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
		want := s.API.ResponseCounts()
		method, path, _ := strings.Cut(tt.request, " ")
		var headers []string
		if tt.header != "" {
			headers = []string{tt.header}
		}

		resp, err := harness.Do(http.DefaultClient, method, "http://"+s.Addr()+path, tt.body, headers...)
		if err != nil {
			t.Errorf("%s: %v", tt.request, err)
			continue
		}
		wantStatus(t, tt.request, resp, tt.status)

		want[tt.class][tt.status/100]++
		if got := s.API.ResponseCounts(); got != want {
			t.Errorf("%s %s: response counts = %v, want %v", tt.request, tt.header, got, want)
		}
	}
}
