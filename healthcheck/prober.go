package healthcheck

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/protocol"
)

// maxReportBytes is the maximum size of a response.
const maxReportBytes = 1 << 20

// ErrNoRole means that a backend answered, but not with a Report. Either it is not a dengine node, or a proxy in front of
// it does not forward /role.
var ErrNoRole = errors.New("backend has no /role")

// errStopping means that a server still reports that it is the primary, while it shuts down.
var errStopping = errors.New("the server is stopping")

// errHTTPSOnly means that the port is the API port of a dengine node, which accepts only TLS.
var errHTTPSOnly = errors.New("the port accepts only HTTPS")

// HTTPS begins the address of a port that accepts only TLS, as in https://HOST:PORT.
const HTTPS = "https://"

// Prober checks the health port of one backend. Its methods are safe for concurrent use.
type Prober struct {
	addr   string // host:port
	scheme string // http, or https if the address begins with HTTPS
	checks Checks
	http   *http.Transport
	noAPI  atomic.Bool // the port is not that of a node's API, as long as it can be reached
}

// NewProber returns a Prober for the health port at addr (host:port, or https://host:port if the port has TLS). Close must be called.
func NewProber(addr string, c Checks) *Prober {
	p := &Prober{addr: addr, scheme: "http", checks: c}
	if host, ok := strings.CutPrefix(addr, HTTPS); ok {
		p.addr, p.scheme = host, "https"
	}
	p.http = &http.Transport{
		DialContext:        func(ctx context.Context, _, _ string) (net.Conn, error) { return p.dial(ctx) },
		TLSClientConfig:    c.TLS,
		IdleConnTimeout:    time.Minute,
		DisableCompression: true,
	}
	return p
}

// Close closes idle connections.
func (p *Prober) Close() { p.http.CloseIdleConnections() }

func (p *Prober) dial(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, p.checks.Timeout)
	defer cancel()
	return Dial(ctx, p.addr)
}

// Role requests /role. With a wait, it returns when the backend's epoch differs from the given one, at the latest after
// the wait. The API port of a node has the report at another path, does not wait, and may need TLS. If the backend has neither path,
// the error wraps ErrNoRole.
func (p *Prober) Role(ctx context.Context, epoch string, wait time.Duration) (Report, error) {
	path := PathRole
	if wait > 0 {
		path += "?wait=" + wait.String() + "&epoch=" + url.QueryEscape(epoch)
	}
	r, err := p.report(ctx, p.scheme, path, wait)
	if errors.Is(err, errHTTPSOnly) {
		errTLS := errors.New("set certs to the directory with the balancer's certificates")
		if p.checks.TLS != nil {
			r, errTLS = p.report(ctx, "https", PathAPIRole, 0)
		}
		if errTLS != nil {
			return r, fmt.Errorf("%w: %w", err, errTLS)
		}
		return r, nil
	}
	if errors.Is(err, ErrNoRole) && !p.noAPI.Load() {
		ofAPI, errAPI := p.report(ctx, p.scheme, PathAPIRole, 0)
		if errAPI == nil {
			return ofAPI, nil
		}
		p.noAPI.Store(errors.Is(errAPI, ErrNoRole))
	}
	return r, err
}

func (p *Prober) report(ctx context.Context, scheme, path string, wait time.Duration) (Report, error) {
	r := Report{Kind: KindDengine}
	resp, body, err := p.get(ctx, scheme, path, wait+p.checks.Timeout)
	switch {
	case err != nil:
		return r, err
	case resp.StatusCode == http.StatusBadRequest && protocol.ParseProblem(body).Code == protocol.CodeHTTPSOnly:
		return r, fmt.Errorf("check %s: %w", p.addr, errHTTPSOnly)
	case resp.StatusCode != http.StatusOK:
		return r, fmt.Errorf("%w: status %d", ErrNoRole, resp.StatusCode)
	}
	if err := json.Unmarshal(body, &r); err != nil || r.Epoch == "" {
		return r, fmt.Errorf("%w: the response is not a role report", ErrNoRole)
	}
	return r, nil
}

// pathNone is a path that no application has. Only a single-page application answers it with a 2xx status.
const pathNone = "/dengine-lb/none"

// Poll requests the paths of a backend without /role, and returns a Report that it derives from the statuses. Reason has the
// statuses. Kind is KindUnknown if the statuses do not show the kind of the service. If both the primary and the replica path
// have a 2xx status, Primary and Replica are true. The error is a NoRole if the backend answers, but cannot serve requests.
func (p *Prober) Poll(ctx context.Context) (Report, error) {
	defer p.Close() // a server that serves one connection at a time must not wait for the next check
	r := Report{Kind: p.checks.Kind()}
	if r.Kind == KindPlain {
		status, err := p.ask(ctx, p.checks.HealthPath, &r)
		if r.Ready = status < http.StatusBadRequest; err == nil && !r.Ready {
			err = NoRole(r.Reason)
		}
		return r, err
	}
	primary, err := p.ask(ctx, cmp.Or(p.checks.PrimaryPath, PathPrimary), &r)
	if err != nil {
		return Report{}, err
	}
	r.Primary = isSuccess(primary)
	replica := http.StatusServiceUnavailable
	if p.checks.ReplicaPath != "" {
		if replica, err = p.ask(ctx, p.checks.ReplicaPath, &r); err != nil {
			return Report{}, err
		}
	}
	r.Replica = isSuccess(replica)
	switch r.Ready = r.Primary || r.Replica; {
	case r.Primary:
		r.Role = RoleLeader
	case r.Replica:
		r.Role, r.Following = RoleFollower, true
	}
	switch {
	case r.Kind == KindLeader && r.Ready:
	case r.Primary && r.Replica:
		none, err := p.ask(ctx, pathNone, &r)
		if err != nil {
			return Report{}, err
		}
		if r.Kind = KindLeader; isSuccess(none) {
			return Report{Kind: KindPlain, Ready: true, Reason: r.Reason}, nil
		}
	case r.Ready:
		r.Kind = KindLeader
	case r.Kind == KindLeader, r.ID != "", primary == http.StatusServiceUnavailable, replica == http.StatusServiceUnavailable:
		return r, NoRole(r.Reason) // it is starting, or it is a node whose reports cannot be read
	case primary == replica && primary < http.StatusInternalServerError:
		r.Kind, r.Ready = KindPlain, true
	}
	return r, nil
}

func isSuccess(status int) bool { return status/100 == 2 }

// ask requests a path, and adds the response to r.
func (p *Prober) ask(ctx context.Context, path string, r *Report) (status int, err error) {
	resp, body, err := p.get(ctx, p.scheme, path, p.checks.Timeout)
	if err != nil {
		return 0, err
	}
	var patroni struct{ State string }
	if r.Kind != KindPlain && isSuccess(resp.StatusCode) && json.Unmarshal(body, &patroni) == nil && patroni.State == "stopping" {
		return 0, fmt.Errorf("check %s: %w", p.addr, errStopping)
	}
	if r.Reason != "" {
		r.Reason += ", "
	}
	r.Reason += fmt.Sprintf("%s answers %d", path, resp.StatusCode)
	if to := resp.Header.Get("Location"); to != "" {
		r.Reason += fmt.Sprintf(" to %.100q", to)
	}
	r.ID = cmp.Or(resp.Header.Get(HeaderNode), r.ID)
	r.Cluster = resp.Header.Get(HeaderCluster)
	// A primary claims only the term of that response: in the next one, another node may lead.
	if term, err := strconv.ParseUint(resp.Header.Get(HeaderTerm), 10, 64); err == nil && !r.Primary {
		r.Term = max(r.Term, term)
	}
	return resp.StatusCode, nil
}

// Connect opens a connection to the backend, and closes it. An application that is busy with a long request accepts
// connections, but may not answer requests in time.
func (p *Prober) Connect(ctx context.Context) error {
	c, err := p.dial(ctx)
	if err != nil {
		p.noAPI.Store(false)
		return fmt.Errorf("check %s: %w", p.addr, err)
	}
	return c.Close()
}

// get sends a GET request, and returns the response and its body.
func (p *Prober) get(ctx context.Context, scheme, path string, timeout time.Duration) (resp *http.Response, body []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+"://"+p.addr+path, nil)
	if err != nil {
		return nil, nil, err
	}
	req.Host = p.checks.Host
	req.Header.Set("User-Agent", "dengine-healthcheck")
	resp, err = p.http.RoundTrip(req)
	if isHard(err) { // perhaps only for this connection: a new one shows whether the backend is down
		resp, err = p.http.RoundTrip(req)
	}
	if err == nil {
		defer resp.Body.Close()
		body, err = io.ReadAll(io.LimitReader(resp.Body, maxReportBytes))
	}
	if err == nil {
		return resp, body, nil
	}
	// The same cause must always give the same text, so the text has neither the query nor our own port.
	path, _, _ = strings.Cut(path, "?")
	var op *net.OpError
	if errors.Is(err, context.DeadlineExceeded) && timeout == p.checks.Timeout {
		err = fmt.Errorf("no response within %v (health-timeout): %w", timeout, context.DeadlineExceeded)
	} else if errors.As(err, &op) && op.Op != "dial" {
		err = op.Err
	}
	return nil, nil, fmt.Errorf("check %s://%s%s: %w", scheme, p.addr, path, err)
}
