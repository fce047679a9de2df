package healthcheck

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/network/dial"
	"github.com/dengine/dengine/internal/protocol"
)

// maxReportBytes is the maximum size of a response.
const maxReportBytes = 1 << 20

// ErrNoRole means that a backend answered, but not with a Report.
var ErrNoRole = errors.New("the backend reports no role, as a dengine node would")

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

	adaptive AdaptiveTimeout // raises checks.Timeout: see Watcher.adaptTimeout

	isNode     atomic.Bool // the backend has answered as only a dengine node does, or belongs to a cluster of nodes
	hasAnyPath atomic.Bool // the backend answers paths that it does not know with a 2xx status
	isNoNode   atomic.Bool // the response to PathAPIRole was no report, and no error of a proxy
}

// NewProber returns a Prober for the health port at addr (host:port, or https://host:port if the
// port has TLS). Close must be called.
func NewProber(addr string, c Checks) *Prober {
	p := &Prober{addr: addr, scheme: "http", checks: c}
	if host, ok := strings.CutPrefix(addr, HTTPS); ok {
		p.addr = host
		p.scheme = "https"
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

// timeout returns the present time limit for a check.
func (p *Prober) timeout() time.Duration { return p.adaptive.Raise(p.checks.Timeout) }

func (p *Prober) dial(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, p.timeout())
	defer cancel()
	return dial.Eager(ctx, cmp.Or(p.checks.Target, p.addr))
}

// Role requests the report of a dengine node. With a wait, it returns when the node's epoch differs
// from the given one, at the latest after the wait. The API port of a node does not wait, and may
// need TLS. A backend that is not known as a node gets only one request, and the wait is its time
// to answer. If the response is no report, the error wraps ErrNoRole.
func (p *Prober) Role(ctx context.Context, epoch string, wait time.Duration) (Report, error) {
	var r Report
	err := ErrNoRole
	if p.isNode.Load() {
		path := PathRole
		if wait > 0 {
			path += "?wait=" + wait.String() + "&epoch=" + url.QueryEscape(epoch)
		}
		r, err = p.report(ctx, p.scheme, path, wait)
	}
	if errors.Is(err, ErrNoRole) {
		r, err = p.report(ctx, p.scheme, PathAPIRole, wait)
	}
	if !errors.Is(err, errHTTPSOnly) {
		return r, err
	}
	if p.checks.TLS == nil {
		return r, fmt.Errorf("%w: set certs to the directory with the balancer's certificates", err)
	}
	r, errTLS := p.report(ctx, "https", PathAPIRole, 0)
	if errTLS != nil {
		return r, fmt.Errorf("%w: %w", err, errTLS)
	}
	return r, nil
}

// report requests a Report, and notes whether the response shows that the backend is a node.
func (p *Prober) report(ctx context.Context, scheme, path string, wait time.Duration) (Report, error) {
	r := Report{Kind: KindDengine}
	resp, body, err := p.get(ctx, scheme, path, wait+p.timeout())
	switch {
	case err != nil:
		return r, err
	case resp.StatusCode == http.StatusBadRequest && protocol.ParseProblem(body).Code == protocol.CodeHTTPSOnly:
		err = fmt.Errorf("check %s: %w", p.addr, errHTTPSOnly)
	case resp.StatusCode != http.StatusOK || json.Unmarshal(body, &r) != nil || r.Epoch == "" || r.Role == "":
		err = fmt.Errorf("%w: %s answers %d", ErrNoRole, PathAPIRole, resp.StatusCode)
		if resp.Header.Get(HeaderNode) == "" {
			p.hasAnyPath.Store(isSuccess(resp.StatusCode))
			p.isNoNode.Store(resp.StatusCode < http.StatusInternalServerError)
			return r, err
		}
	default:
		r.FromHealthPort = resp.Header.Get(HeaderTerm) != ""
	}
	p.isNode.Store(true)
	return r, err
}

// Poll checks a backend that is no dengine node, and returns a Report that it derives from the
// statuses. If both the primary and the replica path have a 2xx status, Primary and Replica are
// true. The error is a NoRole if the backend answers, but cannot serve requests.
func (p *Prober) Poll(ctx context.Context) (r Report, err error) {
	r.Kind = p.checks.Kind()
	switch {
	case r.Kind == KindLeader:
		err = p.pollRole(ctx, &r)
	case p.checks.HealthPath != "":
		var status int
		status, err = p.ask(ctx, p.checks.HealthPath, &r)
		r.Ready = status < http.StatusBadRequest
	default:
		err = p.connect(ctx)
		r.Ready = true
	}
	if err == nil && !r.Ready {
		err = NoRole(r.Reason)
	}
	return r, err
}

// pollRole requests the paths of a service with a leader, and sets the backend's role in r.
func (p *Prober) pollRole(ctx context.Context, r *Report) error {
	primary, err := p.ask(ctx, p.checks.PrimaryPath, r)
	if err != nil {
		return err
	}
	r.Primary = isSuccess(primary)
	if p.checks.ReplicaPath != "" {
		replica, err := p.ask(ctx, p.checks.ReplicaPath, r)
		if err != nil {
			return err
		}
		switch {
		case isSuccess(replica):
			r.Replica = !r.Primary || !p.hasAnyPath.Load()
		case replica < http.StatusInternalServerError && p.checks.ReplicaPath == PathReplica:
			r.Replica = primary == http.StatusServiceUnavailable // the service has no such path
		}
	}
	r.Ready = r.Primary || r.Replica
	r.Role = RoleFollower
	if r.Primary {
		r.Role = RoleLeader
	}
	return nil
}

func isSuccess(status int) bool { return status/100 == 2 }

// ask requests a path, and adds the status to r.Reason.
func (p *Prober) ask(ctx context.Context, path string, r *Report) (status int, err error) {
	resp, body, err := p.get(ctx, p.scheme, path, p.checks.Timeout)
	if err != nil {
		return 0, err
	}
	// Patroni goes on answering with 200 while it stops its database.
	var patroni struct{ State string }
	claimsRole := r.Kind == KindLeader && isSuccess(resp.StatusCode)
	if claimsRole && json.Unmarshal(body, &patroni) == nil && patroni.State == "stopping" {
		return 0, fmt.Errorf("check %s: %w", p.addr, errStopping)
	}
	if r.Reason != "" {
		r.Reason += ", "
	}
	r.Reason += fmt.Sprintf("%s answers %d", path, resp.StatusCode)
	if location := resp.Header.Get("Location"); location != "" {
		r.Reason += fmt.Sprintf(" to %.100q", location)
	}
	return resp.StatusCode, nil
}

// connect opens a connection to the backend, with a handshake if it has TLS, and closes it. An
// application that is busy with a long request accepts connections, but may send nothing in time.
// So a late handshake is no error.
func (p *Prober) connect(ctx context.Context) error {
	c, err := p.dial(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	if p.scheme == "http" {
		return nil
	}
	config := cmp.Or(p.checks.TLS, new(tls.Config)).Clone()
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(p.addr)
	}
	_ = c.SetDeadline(time.Now().Add(p.checks.Timeout))
	session := tls.Client(c, config)
	if err := session.HandshakeContext(ctx); err != nil && !os.IsTimeout(err) {
		return fmt.Errorf("check %s: %w", p.addr, err)
	}
	// The server still sends session tickets, and logs a failure if it cannot.
	if session.CloseWrite() == nil {
		_, _ = io.Copy(io.Discard, session)
	}
	return nil
}

// get sends a GET request, and returns the response and its body.
func (p *Prober) get(ctx context.Context, scheme, path string, timeout time.Duration) (*http.Response, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+"://"+p.addr+path, nil)
	if err != nil {
		return nil, nil, err
	}
	req.Host = p.checks.Host
	// Only connections to nodes are kept. Another server may serve one connection at a time. It may
	// also log a failed TLS handshake when net/http abandons a new connection for an idle one.
	req.Close = !p.isNode.Load()
	req.Header.Set("User-Agent", "dengine-healthcheck")
	resp, err := p.http.RoundTrip(req)
	if isHard(err) { // perhaps only for this connection: a new one shows whether the backend is down
		resp, err = p.http.RoundTrip(req)
	}
	var body []byte
	if err == nil {
		body, err = readBody(resp)
	}
	if err == nil {
		return resp, body, nil
	}
	// The same cause must always give the same text, so the text has neither the query nor our own
	// port.
	path, _, _ = strings.Cut(path, "?")
	var op *net.OpError
	if errors.Is(err, context.DeadlineExceeded) && timeout <= p.timeout() {
		err = fmt.Errorf("no response within %v (health-timeout): %w", p.checks.Timeout, context.DeadlineExceeded)
	} else if errors.As(err, &op) {
		if op.Op == "dial" {
			return nil, nil, err // as from connect
		}
		err = op.Err
	}
	return nil, nil, fmt.Errorf("check %s://%s%s: %w", scheme, p.addr, path, err)
}

// readBody reads and closes the body of a response. It rejects the statuses 000 to 099 and 101,
// which net/http returns as final. The body after 101 may be the connection, without a timeout.
func readBody(resp *http.Response) ([]byte, error) {
	defer resp.Body.Close()
	if resp.StatusCode < http.StatusOK {
		return nil, fmt.Errorf("the status %03d is not valid for a final response", resp.StatusCode)
	}
	return io.ReadAll(io.LimitReader(resp.Body, maxReportBytes))
}
