package launcher

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/dengine/dengine/internal/loadgen"
	"github.com/dengine/dengine/internal/loadgen/noretry"
	"github.com/dengine/dengine/launcher/internal/control"
	"github.com/dengine/dengine/launcher/internal/report"
)

// LoadConfig describes the clients that Load simulates.
type LoadConfig struct {
	Writers int           // number of clients that each increment their own key
	Readers int           // number of clients that read the writers' keys, or Path
	Rate    int           // total requests per second; zero means no limit
	Path    string        // if set, Load only sends GET requests for this path, which works with any service
	For     time.Duration // how long to run; if zero, until the context is done

	// At is the HOST:PORT to send requests to. It defaults to the running cluster's balancer, or its
	// leader if there is no balancer.
	At string

	// Certs is the directory containing ca.crt, for TLS. It defaults to the running cluster's
	// certificate directory, if any.
	Certs string

	Token string // optional token to send with each request
}

// DefaultLoadConfig returns a load that even a small machine can handle.
func DefaultLoadConfig() LoadConfig { return LoadConfig{Writers: 8, Readers: 8, Rate: 1000} }

func (l LoadConfig) profile() loadgen.Profile {
	return loadgen.Profile{Writers: l.Writers, Readers: l.Readers, Rate: l.Rate, Path: l.Path, Token: l.Token}
}

// ErrInconsistent indicates that an acknowledged write was lost, applied twice or not seen by a
// later read. The totals printed by Load give the counts.
var ErrInconsistent = errors.New("acknowledged writes were lost, duplicated or not seen by later reads")

// Load sends writes and reads, and prints the clients' statistics to out every second. At the end,
// it verifies that every acknowledged write was applied exactly once and returns [ErrInconsistent]
// if not. It also fails if every request did. If l.Path is set, Load only requests that path and
// reports the responses, whatever they are.
func Load(ctx context.Context, cfg Config, l LoadConfig, out io.Writer) error {
	if l.Path != "" {
		u, err := url.ParseRequestURI(l.Path)
		if err != nil {
			return fmt.Errorf("path %q: must start with /", l.Path)
		}
		l.Path = u.RequestURI()
		l.Writers = 0
	}
	if err := l.profile().Validate(); err != nil {
		return err
	}
	if l.For < 0 {
		return fmt.Errorf("--for %v: must not be negative", l.For)
	}

	addr, tlsConfig, status, err := l.target(ctx, cfg)
	if err != nil {
		return err
	}

	if l.For > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, l.For)
		defer cancel()
	}

	p := cfg.printer(out)
	start := time.Now()
	if err := p.loadHeader(); err != nil {
		return err
	}

	clients := loadgen.Start(addr, tlsConfig, l.profile())
	err = pollStatus(ctx, status, func(prev, cur report.Status) error {
		return p.loadSample(clients.Sample(), report.Changes(prev, cur))
	})

	elapsed := time.Since(start)
	total, checkErr := clients.Stop(verifyTimeout(err))
	switch {
	case errors.Is(err, control.ErrNotRunning):
		return errors.New("the cluster stopped during the load test, so the writes could not be checked")
	case err != nil:
		return cfg.suggester().explain(ctx, err)
	case checkErr != nil:
		return checkErr
	}

	if err := p.loadTotal(elapsed, total); err != nil {
		return err
	}

	if !total.Consistent() {
		return ErrInconsistent
	}
	if l.Path == "" && total.Errors > 0 && total.Errors == total.Requests {
		return errors.New("every request failed, so nothing was checked")
	}
	return nil
}

type statusFunc func(context.Context) (report.Status, error)

// target returns the address to send requests to, its TLS configuration (if any) and a function
// that fetches the cluster's status. If l.At is set, that function always returns an empty status.
func (l LoadConfig) target(ctx context.Context, cfg Config) (addr string, tlsConfig *tls.Config, status statusFunc, err error) {
	if l.At != "" {
		host, _, err := net.SplitHostPort(l.At)
		if err != nil {
			return "", nil, nil, fmt.Errorf("--at %s: must be HOST:PORT", l.At)
		}
		tlsConfig, err = clientTLS(l.Certs, host)
		return l.At, tlsConfig, func(context.Context) (s report.Status, err error) { return s, nil }, err
	}

	err = withClient(ctx, cfg, func(client *control.Client) error {
		status = client.Status
		s, err := status(ctx)
		if err != nil {
			return err
		}

		addr = s.ClientAddr()
		if addr == "" {
			return errors.New("the cluster has no balancer and currently no leader; try again, or specify an address with --at")
		}

		tlsConfig, err = clientTLS(cmp.Or(l.Certs, s.Certs), "")
		if err != nil || s.Command == "" || l.Path != "" {
			return err
		}
		return l.checkKVAPI(addr, tlsConfig, s.Command)
	})
	return addr, tlsConfig, status, err
}

// checkKVAPI verifies that the --node-cmd program serves the /kv API at addr.
func (l LoadConfig) checkKVAPI(addr string, tlsConfig *tls.Config, command string) error {
	client := noretry.Client{Addr: addr, Timeout: 30 * time.Second, TLS: tlsConfig, Token: l.Token}
	defer client.Close()

	resp, err := client.Do(http.MethodGet, "/kv/"+loadgen.KeyPrefix, nil)
	if err == nil && resp.Code() == "key_not_found" {
		return nil
	}
	if err == nil && resp.Code() == "kv_closed" {
		return fmt.Errorf("load writes and reads keys, but %q does not expose /kv; specify the path of one of its routes, "+
			"or start the cluster with --node-arg=--kv-api", command)
	}
	return fmt.Errorf(
		"load writes and reads keys, but %q does not serve /kv like a dengine node (%s); specify a path to request, such as /",
		command, noretry.Reason(resp, err))
}

// verifyTimeout returns how long to spend reading the data back after a load test. It is zero if
// the test has already failed.
func verifyTimeout(loadErr error) time.Duration {
	if loadErr != nil {
		return 0
	}
	return 30 * time.Second
}

// pollStatus calls fn once a second with the previous and current status, until ctx is done or an
// error occurs.
func pollStatus(ctx context.Context, status statusFunc, fn func(prev, cur report.Status) error) error {
	tick := time.Tick(time.Second)
	prev, err := status(ctx)
	if err != nil {
		return err
	}

	for {
		select {
		case <-tick:
		case <-ctx.Done():
			return nil
		}

		cur, err := status(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}

		if err := fn(prev, cur); err != nil {
			return err
		}
		prev = cur
	}
}
