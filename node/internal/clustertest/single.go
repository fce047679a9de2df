package clustertest

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/server"
	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
)

// StartSingle starts a single-node cluster, applying opts to its configuration.
func Alone(tb testing.TB, other ...func(*engine.Config)) *server.Server {
	tb.Helper()
	return AloneWithLog(tb, nil, other...)
}

// StartSingleWithLogger is like StartSingle but uses the given logger.
func AloneWithLog(tb testing.TB, log *zap.Logger, other ...func(*engine.Config)) *server.Server {
	tb.Helper()
	cfg := SingleNodeConfig(tb)
	ports := server.Config{Listen: "127.0.0.1:0", HealthListen: "127.0.0.1:0"}
	cfg.ReadTimeout = harness.Patience
	for _, set := range other {
		set(&cfg)
	}

	s, err := server.Open(cfg, ports, log)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := s.Close(); err != nil {
			tb.Error(err)
		}
	})

	harness.Eventually(tb, "a leader", func() error {
		if r := s.Node.Group.Report(); !r.Primary {
			return fmt.Errorf("node is not primary yet: %+v", r)
		}
		return nil
	})
	return s
}

// Client sends HTTP requests to one node.
type Client struct {
	*server.Server
	T    *testing.T
	HTTP *http.Client
}

// StartSingleWithClient is like StartSingle but returns a client for the node.
func Serving(t *testing.T, other ...func(*engine.Config)) *Client {
	t.Helper()
	patient := func(cfg *engine.Config) { cfg.ReadTimeout = 10 * time.Second }
	return ClientOf(t, Alone(t, append([]func(*engine.Config){patient}, other...)...))
}

// NewClient returns a client for s.
func ClientOf(t *testing.T, s *server.Server) *Client {
	return &Client{s, t, &http.Client{Timeout: harness.Patience, Transport: &http.Transport{DisableKeepAlives: true}}}
}

// Do sends a request to path, which is either an API path or an absolute URL. Each header has the
// form "Name: value".
func (c *Client) Do(method, path, body string, headers ...string) harness.Answer {
	c.T.Helper()
	if !strings.HasPrefix(path, "http://") {
		path = "http://" + c.Addr() + path
	}
	a, err := harness.Ask(c.HTTP, method, path, body, headers...)
	if err != nil {
		c.T.Fatal(err)
	}

	if a.Header.Get("Content-Type") == "application/json" && a.Body != "" && strings.Contains(path, c.Addr()) {
		var hasNewline bool
		if a.Body, hasNewline = strings.CutSuffix(a.Body, "\n"); !hasNewline {
			c.T.Errorf("%s %s: JSON body %.100q does not end with a newline", method, path, a.Body)
		}
	}
	return a
}

// Health returns the URL for path on the health port.
func (c *Client) Health(path string) string { return "http://" + c.HealthAddr() + path }

// Write stores a value directly, bypassing HTTP.
func (c *Client) Write(key, value string) {
	c.T.Helper()
	if _, err := c.Node.Do(context.Background(), engine.Write{Key: []byte(key), Value: []byte(value)}); err != nil {
		c.T.Fatal(err)
	}
}
