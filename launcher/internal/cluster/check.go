package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

const (
	retryInterval  = 50 * time.Millisecond
	requestTimeout = time.Second
)

// awaitBalancer waits until the balancer, if there is one, responds with 200 to a path of its admin
// port.
func (c *Cluster) awaitBalancer(ctx context.Context, path string) error {
	p, _ := c.current()
	if p.Balancer == nil {
		return nil
	}
	return retry(ctx, func() error {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, p.URL(p.Balancer.Admin)+path, nil)
		if err != nil {
			return err
		}
		resp, err := c.client.Do(req)
		if err != nil {
			return fmt.Errorf("the balancer is not ready: %w", err)
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("the balancer is not ready: %s responds with status %d", req.URL, resp.StatusCode)
		}
		return nil
	})
}

// retry calls try until it returns nil. When ctx ends, retry returns the cause of that and the last
// error of try.
func retry(ctx context.Context, try func() error) error {
	var last error
	for {
		err := try()
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || last == nil {
			last = err
		}
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
			return errors.Join(context.Cause(ctx), last)
		}
	}
}
