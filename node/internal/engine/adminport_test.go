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
func TestAdminPortExplainsWhyItRejectsRequests(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	client := admin.NewClient(c.Configs[0].DataDir, nil)

	for _, tc := range []struct {
		change         func(context.Context, string, any) error
		id, code, text string
	}{
		{client.Remove, "n9", "not_a_member", "n9"},
		{client.Transfer, "n9", "not_a_member", "n9"},
		{client.Remove, "n 9", "bad_request", "letters"},
		{client.Remove, "n1", "last_voter", "n1: "},
		{client.Add, "n1", "is_member", "n1: "},
	} {
		err := tc.change(t.Context(), tc.id, nil)

		var rejection *admin.Error
		if !errors.As(err, &rejection) {
			t.Errorf("changing member %q: error = %v, want an admin.Error with code %s", tc.id, err, tc.code)
			continue
		}
		if rejection.Code != tc.code {
			t.Errorf("changing member %q: code = %s, want %s", tc.id, rejection.Code, tc.code)
		}
		for _, want := range []string{tc.text, "node n1"} {
			if !strings.Contains(rejection.Message, want) {
				t.Errorf("changing member %q: message = %q, want it to contain %q", tc.id, rejection.Message, want)
			}
		}
	}
}

// The health port is exposed to load balancers, so it must be read-only.
func TestHealthPortIsReadOnly(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	for _, method := range []string{"POST", "DELETE", "PUT"} {
		for _, path := range []string{"/members", "/members/n1"} {
			if resp := c.Do(method, c.Health(0, path), `{"id":"n1"}`); resp.Status != 405 && resp.Status != 404 {
				t.Errorf("%s %s on the health port: response = %+v, want one with status 404 or 405", method, path, resp)
			}
		}
	}
}

// A malicious website can make an operator's browser send requests to any port that the browser can
// reach.
func TestAdminPortRejectsCrossOriginRequests(t *testing.T) {
	t.Parallel()
	port := harness.FreePorts(t, 1)[0]
	startCluster(t, 2, func(cfg *engine.Config) { // a single node would refuse to add another
		if cfg.Name == "n1" {
			cfg.AdminListen = port
		}
	})

	for _, c := range []struct {
		origin string
		want   int
	}{{"http://evil.example", http.StatusForbidden}, {"null", http.StatusForbidden}, {"", http.StatusOK}} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+port+admin.PathMembers+"/n3", nil)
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
