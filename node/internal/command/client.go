package command

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/certs"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/urfave/cli/v2"
	"go.uber.org/zap"
)

const (
	maxWait    = 25 * time.Second // nodes shorten longer waits
	retryPause = 50 * time.Millisecond
)

// clientFlags returns the flags that newClient reads, followed by more.
func clientFlags(more ...cli.Flag) []cli.Flag {
	return append([]cli.Flag{
		&cli.StringFlag{Name: "url", Usage: "addresses of balancers or nodes, separated by commas", Value: "127.0.0.1:8080,127.0.0.1:8081", EnvVars: []string{"DENGINE_URL"}},
		&cli.StringFlag{Name: "certs", Usage: "directory with ca.crt, for TLS; the secret of a token is read from DENGINE_TOKEN"},
		&cli.DurationFlag{Name: "timeout", Usage: "how long to retry a request that fails", Value: 15 * time.Second},
	}, more...)
}

// client sends requests to the key-value API. One goroutine at a time may use it.
type client struct {
	servers        []server // the first one gets the next request
	attemptTimeout time.Duration
	retryTimeout   time.Duration
}

type server struct {
	url  string
	http *http.Client
}

type request struct {
	method, body         string
	path                 string // has a "?", so that parameters can be appended
	ifMatch, ifNoneMatch string
	wait                 time.Duration // how long a read waits for a change
}

type response struct {
	status int
	etag   string
	body   []byte
}

// newClient returns a client for the servers that the flags of a command name.
func newClient(c *cli.Context) (*client, error) {
	scheme := "http://"
	var store *certs.Store
	if dir := c.String("certs"); dir != "" {
		scheme = "https://"
		var err error
		store, err = certs.Open(dir, certs.Other, time.Now, zap.NewNop())
		if err != nil {
			return nil, err
		}
	}
	cl := &client{attemptTimeout: 5 * time.Second, retryTimeout: c.Duration("timeout")}
	for address := range strings.SplitSeq(c.String("url"), ",") {
		address = strings.Trim(address, " /")
		if !strings.Contains(address, "://") {
			address = scheme + address
		}
		u, err := url.Parse(address)
		if err != nil || u.Host == "" {
			return nil, fmt.Errorf("--url %s: want HOST:PORT or a URL", address)
		}
		transport := &http.Transport{TLSClientConfig: store.HostClient(u.Hostname())}
		cl.servers = append(cl.servers, server{address, &http.Client{Transport: transport}})
	}
	return cl, nil
}

// keyPath returns the path of a key. Dots and slashes are encoded too, so that no proxy takes ".."
// or "//" for a path that it should shorten.
func keyPath(key string) string {
	return "/kv/" + strings.ReplaceAll(url.PathEscape(key), ".", "%2E") + "?"
}

// do sends a request to one server after the other, until one decides it. A write is executed once.
// Each status from 400 on is returned together with an error.
func (cl *client) do(ctx context.Context, r request) (response, error) {
	id := rand.Text()
	var deadline time.Time
	failure := "no server accepts a connection"
	for {
		resp, err := cl.attempt(ctx, r, id)
		switch resp.status {
		case 0, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		default:
			return resp, err
		}
		if !errors.Is(err, syscall.ECONNREFUSED) {
			failure = "the outcome is unknown"
		}
		if deadline.IsZero() {
			deadline = time.Now().Add(cl.retryTimeout)
		}
		if ctx.Err() != nil || time.Now().After(deadline) {
			return resp, fmt.Errorf("%s: %w; check --url and the cluster", failure, err)
		}
		cl.servers = append(cl.servers[1:], cl.servers[0])
		time.Sleep(retryPause)
	}
}

// attempt sends a request once. The status is 0 if no complete response arrives.
func (cl *client) attempt(ctx context.Context, r request, id string) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, r.wait+cl.attemptTimeout)
	defer cancel()
	if r.wait > 0 {
		r.path += "&wait=" + r.wait.String()
	}
	to := cl.servers[0]
	req, err := http.NewRequestWithContext(ctx, r.method, to.url+r.path, strings.NewReader(r.body))
	if err != nil {
		return response{}, err
	}
	if r.method != http.MethodGet {
		req.Header.Set(protocol.HeaderIdempotencyKey, id)
		req.Header.Set("Content-Type", "application/json") // only POST needs it
	}
	if token := os.Getenv("DENGINE_TOKEN"); token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	if r.ifMatch != "" {
		req.Header.Set("If-Match", r.ifMatch)
	}
	if r.ifNoneMatch != "" {
		req.Header.Set("If-None-Match", r.ifNoneMatch)
	}
	resp, err := to.http.Do(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return response{}, err
	}
	if resp.StatusCode >= 400 {
		var problem struct{ Message string }
		_ = json.Unmarshal(body, &problem) // the errors of a proxy are not JSON
		err = fmt.Errorf("%s: %s", to.url, cmp.Or(problem.Message, resp.Status))
	}
	return response{resp.StatusCode, resp.Header.Get("ETag"), body}, err
}
