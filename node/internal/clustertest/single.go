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
func StartSingle(tb testing.TB, opts ...func(*engine.Config)) *server.Server {
	tb.Helper()
	return StartSingleWithLogger(tb, nil, opts...)
}

// StartSingleWithLogger is like StartSingle but uses the given logger.
func StartSingleWithLogger(tb testing.TB, log *zap.Logger, opts ...func(*engine.Config)) *server.Server {
	tb.Helper()
	cfg := SingleNodeConfig(tb)
	ports := server.Config{Listen: "127.0.0.1:0", HealthListen: "127.0.0.1:0"}
	ports.AllowedHosts = []string{"x"} // used by handwritten requests
	cfg.ReadTimeout = harness.WaitTimeout
	for _, opt := range opts {
		opt(&cfg)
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
func StartSingleWithClient(t *testing.T, opts ...func(*engine.Config)) *Client {
	t.Helper()
	setReadTimeout := func(cfg *engine.Config) { cfg.ReadTimeout = 10 * time.Second }
	return NewClient(t, StartSingle(t, append([]func(*engine.Config){setReadTimeout}, opts...)...))
}

// NewClient returns a client for s.
func NewClient(t *testing.T, s *server.Server) *Client {
	return &Client{s, t, &http.Client{Timeout: harness.WaitTimeout, Transport: &http.Transport{DisableKeepAlives: true}}}
}

// Do sends a request to path, which is either an API path or an absolute URL. Each header has the
// form "Name: value".
func (c *Client) Do(method, path, body string, headers ...string) harness.Response {
	c.T.Helper()
	if !strings.HasPrefix(path, "http://") {
		path = "http://" + c.Addr() + path
	}
	resp, err := harness.Do(c.HTTP, method, path, body, headers...)
	if err != nil {
		c.T.Fatal(err)
	}

	if resp.Header.Get("Content-Type") == "application/json" && resp.Body != "" && strings.Contains(path, c.Addr()) {
		var hasNewline bool
		if resp.Body, hasNewline = strings.CutSuffix(resp.Body, "\n"); !hasNewline {
			c.T.Errorf("%s %s: JSON body %.100q does not end with a newline", method, path, resp.Body)
		}
	}
	return resp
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
