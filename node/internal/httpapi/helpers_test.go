package httpapi_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/test/harness"
	"github.com/google/go-cmp/cmp"
)

// wantStatus checks a response's status code. desc describes the request in failure messages.
func wantStatus(t *testing.T, desc string, resp harness.Response, want int) {
	t.Helper()
	if resp.Status != want {
		t.Errorf("%s: status = %d (%.300s), want %d", desc, resp.Status, resp.Body, want)
	}
}

// wantError checks a response's status and error code.
func wantError(t *testing.T, desc string, resp harness.Response, status int, code string) {
	t.Helper()
	wantStatus(t, desc, resp, status)
	if got := resp.Code(); got != code {
		t.Errorf("%s: error code = %q, want %q", desc, got, code)
	}
}

func wantBody(t *testing.T, desc string, resp harness.Response, want string) {
	t.Helper()
	if diff := cmp.Diff(want, resp.Body); diff != "" {
		t.Errorf("%s: body (-want +got):\n%s", desc, diff)
	}
}

func wantBodyContains(t *testing.T, desc string, resp harness.Response, want string) {
	t.Helper()
	if !strings.Contains(resp.Body, want) {
		t.Errorf("%s: body = %.500s, want it to contain %q", desc, resp.Body, want)
	}
}

func wantHeader(t *testing.T, desc string, resp harness.Response, header, want string) {
	t.Helper()
	if got := resp.Header.Get(header); got != want {
		t.Errorf("%s: %s = %q, want %q", desc, header, got, want)
	}
}

func wantHeaderPresent(t *testing.T, desc string, resp harness.Response, header string) {
	t.Helper()
	if resp.Header.Get(header) == "" {
		t.Errorf("%s: missing %s header", desc, header)
	}
}

// decodeOK decodes the JSON body of a 200 response into v. Any other response is a fatal error.
func decodeOK(t *testing.T, resp harness.Response, v any) {
	t.Helper()
	if resp.Status != 200 {
		t.Fatalf("status = %d (%s), want 200", resp.Status, resp.Body)
	}
	if err := json.Unmarshal([]byte(resp.Body), v); err != nil {
		t.Fatalf("decode %s: %v", resp.Body, err)
	}
}

// openSession opens a session and returns the corresponding Dengine-Session header line.
func openSession(c *clustertest.Client) string {
	c.T.Helper()
	resp := c.Do("POST", protocol.PathSession, "", "Dengine-Session: new")
	var s struct{ Session string }
	decodeOK(c.T, resp, &s)
	if len(s.Session) != 32 {
		c.T.Fatalf("session ID = %q, want 32 characters", s.Session)
	}
	return "Dengine-Session: " + s.Session
}

// jsonPage is the response to GET /kv.
type jsonPage struct {
	Items []struct {
		Key, Value, ETag string
		KeyBytes         []byte `json:"key_base64"`
		Writes           int
	}
	Cursor string
}

func (p jsonPage) keys() string {
	var keys []string
	for _, it := range p.Items {
		keys = append(keys, it.Key+string(it.KeyBytes))
	}
	return strings.Join(keys, " ")
}

func getPage(c *clustertest.Client, query string) (p jsonPage) {
	c.T.Helper()
	decodeOK(c.T, c.Do("GET", "/kv?"+query, ""), &p)
	return p
}
