package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/launcher/internal/plan"
	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/dengine/dengine/launcher/internal/report"
)

const (
	retryInterval   = 50 * time.Millisecond
	requestTimeout  = time.Second
	maxProblemBytes = 4 << 10
)

// waitForBalancer polls path on the balancer's admin port until it returns 200. It does nothing if
// there is no balancer.
func (c *Cluster) waitForBalancer(ctx context.Context, path string) error {
	p, _ := c.snapshot()
	if p.Balancer == nil {
		return nil
	}

	return retry(ctx, func() error {
		if err := c.checkBalancer(ctx, p, path); err != nil {
			return fmt.Errorf("the balancer is not ready: %w", err)
		}
		return nil
	})
}

// checkBalancer requests path on the balancer's admin port and returns an error unless the status
// is 200.
func (c *Cluster) checkBalancer(ctx context.Context, p plan.Plan, path string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, p.URL(p.Balancer.Admin)+path, nil)
	if err != nil {
		return err
	}

	resp, err := c.client.Do(req)
	if os.IsTimeout(err) {
		return fmt.Errorf("%s did not respond within %v", req.URL, requestTimeout)
	}
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	if resp.StatusCode == http.StatusOK {
		return nil
	}
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxProblemBytes)) // on error, fall back to the status code
	if problem := protocol.ParseProblem(body); problem.Message != "" {
		return errors.New(problem.Message)
	}
	return fmt.Errorf("%s returned status %d", req.URL, resp.StatusCode)
}

// balancerStatus returns the balancer's status, or nil if there is no balancer. A running balancer
// could still be hung, draining or without a leader, so we query it, which can block for up to
// requestTimeout.
func (c *Cluster) balancerStatus() *report.BalancerStatus {
	p, children := c.snapshot()
	b := p.Balancer
	if b == nil {
		return nil
	}

	s := &report.BalancerStatus{
		Status: children[len(p.Nodes)].Status(),
		Kind:   p.BalancerKind,
		HTTP:   b.HTTP,
		Admin:  b.Admin,
		Page:   b.Page,
	}
	if s.State != process.StateRunning {
		s.Reason = "its state is " + s.Describe()
	} else if err := c.checkBalancer(context.Background(), p, healthcheck.PathReady); err != nil {
		s.Reason = err.Error()
	}
	s.Ready = s.Reason == ""
	return s
}

// retry calls fn until it succeeds. If ctx is done first, it returns the context's cause joined
// with fn's last error.
func retry(ctx context.Context, fn func() error) error {
	var lastErr error
	for {
		err := fn()
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || lastErr == nil {
			lastErr = err
		}

		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
			return errors.Join(context.Cause(ctx), lastErr)
		}
	}
}
