package healthcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/dengine/dengine/internal/network/dial"
)

// HTTPS is the address prefix for a port that requires TLS, as in https://HOST:PORT.
const HTTPS = "https://"

// An endpoint is the port that a checker connects to, whatever it then sends.
type endpoint struct {
	addr     string // host:port
	scheme   string // "http" or "https"
	checks   Checks
	adaptive AdaptiveTimeout // extends checks.Timeout; see Watcher.adaptTimeout
}

func newEndpoint(addr string, c Checks) *endpoint {
	if host, ok := strings.CutPrefix(addr, HTTPS); ok {
		return &endpoint{addr: host, scheme: "https", checks: c}
	}
	return &endpoint{addr: addr, scheme: "http", checks: c}
}

// timeout returns the current timeout for a check.
func (e *endpoint) timeout() time.Duration { return e.adaptive.Raise(e.checks.Timeout) }

func (e *endpoint) dial(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, e.timeout())
	defer cancel()
	return dial.Eager(ctx, cmp.Or(e.checks.Target, e.addr))
}

// wrapError adds context to the error from a failed check of target. It omits our local port, so that
// the same cause always produces the same message.
func (e *endpoint) wrapError(err error, target string, timeout time.Duration) error {
	var op *net.OpError
	if errors.Is(err, context.DeadlineExceeded) && timeout < longPollWait {
		if errors.As(err, &op) && op.Op == "dial" {
			timeout = min(timeout, e.timeout()) // connecting has its own limit
		}
		err = fmt.Errorf("no response within %v (see health-timeout): %w", timeout.Round(time.Millisecond), context.DeadlineExceeded)
	} else if errors.As(err, &op) {
		if op.Op == "dial" {
			return err
		}
		err = op.Err
		if dial.IsCertificateRefusal(op) && !e.checks.IsDengine() {
			err = fmt.Errorf("%w; put a client certificate that the backend accepts in the certs directory, as health.crt and health.key", err)
		}
	}

	return fmt.Errorf("check %s: %w", target, err)
}

// suggestHTTPS adds advice to err if another service hung up on a plaintext check, as many TLS servers
// do. A dengine node would have responded with an error instead.
func (e *endpoint) suggestHTTPS(err error) error {
	hungUp := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	if !hungUp || e.scheme != "http" || e.checks.IsDengine() {
		return err
	}
	if e.checks.IsDatabase || e.checks.PrimarySend != "" { // only the checks would use TLS
		return fmt.Errorf("%w; if the port requires TLS, specify the backend as http=HOST:PORT,health=%s%s", err, HTTPS, e.addr)
	}
	return fmt.Errorf("%w; if the port requires TLS, specify it as %s%s", err, HTTPS, e.addr)
}
