package engine_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/test/harness"
)

// When the admin port rejects a change, the error includes a code, the cause and the node's name.
func TestAdminPortExplainsRefusals(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	ask := admin.At(c.Configs[0].DataDir, nil)

	for _, q := range []struct {
		change         func(context.Context, string, any) error
		id, code, text string
	}{
		{ask.Remove, "n9", "not_a_member", "n9"},
		{ask.Transfer, "n9", "not_a_member", "n9"},
		{ask.Remove, "n 9", "bad_request", "letters"},
		{ask.Remove, "n1", "last_voter", "n1: "},
		{ask.Add, "n1", "is_member", "n1: "},
	} {
		err := q.change(t.Context(), q.id, nil)

		var refused *admin.Error
		if !errors.As(err, &refused) {
			t.Errorf("changing member %q: error = %v, want an admin.Error with code %s", q.id, err, q.code)
			continue
		}
		if refused.Code != q.code {
			t.Errorf("changing member %q: code = %s, want %s", q.id, refused.Code, q.code)
		}
		for _, want := range []string{q.text, "node n1"} {
			if !strings.Contains(refused.Message, want) {
				t.Errorf("changing member %q: message = %q, want it to contain %q", q.id, refused.Message, want)
			}
		}
	}
}

// The health port is exposed to load balancers, so it must be read-only.
func TestHealthPortChangesNothing(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	for _, method := range []string{"POST", "DELETE", "PUT"} {
		for _, path := range []string{"/members", "/members/n1"} {
			if a := c.Do(method, c.Health(0, path), `{"id":"n1"}`); a.Status != 405 && a.Status != 404 {
				t.Errorf("%s %s on the health port: got %+v, want 404 or 405", method, path, a)
			}
		}
	}
}

// A malicious website can make an operator's browser send requests to any port that the browser can
// reach.
func TestNoWebsiteChangesMembers(t *testing.T) {
	t.Parallel()
	port := harness.FreePorts(t, 1)[0]
	startCluster(t, 1, func(cfg *engine.Config) { cfg.AdminListen = port })

	for _, c := range []struct {
		origin string
		want   int
	}{{"http://evil.example", http.StatusForbidden}, {"null", http.StatusForbidden}, {"", http.StatusOK}} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+port+admin.PathMembers+"/n2", nil)
		if err != nil {
			t.Fatal(err)
		}
		if c.origin != "" {
			req.Header.Set("Origin", c.origin)
		}

		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != c.want {
			t.Errorf("POST with Origin %q: status = %s, want %d", c.origin, resp.Status, c.want)
		}
	}
}
