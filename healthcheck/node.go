package healthcheck

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/dengine/dengine/internal/protocol"
)

// A nodeChecker checks a dengine node, which reports on itself.
type nodeChecker struct{ *httpClient }

func (c nodeChecker) check(ctx context.Context, epoch string, wait time.Duration) Observation {
	path := PathPrimary
	if epoch != "" {
		path += "?wait=" + wait.String() + "&epoch=" + url.QueryEscape(epoch)
	}

	resp, err := c.get(ctx, path, wait+c.timeout())
	switch {
	case errors.As(err, new(tls.RecordHeaderError)):
		// Do not suggest --primary-path here. It would turn TLS off, and this may be an impostor.
		return Failure(fmt.Errorf("%s does not accept TLS, but the settings call for a dengine node with a certificate", c.addr))
	case err != nil:
		return Failure(err)
	}
	return outcome(c.parseReport(ctx, resp))
}

// parseReport parses the Report in a dengine node's response. While a cluster is switching to TLS,
// an API port may already require it, in which case the check is retried over HTTPS.
func (c nodeChecker) parseReport(ctx context.Context, resp response) (r Report, err error) {
	if protocol.ParseProblem(resp.body).Code == protocol.CodeHTTPSOnly {
		if c.checks.TLS == nil {
			return r, fmt.Errorf("check %s: the port accepts only HTTPS; "+
				"set certs to the directory that contains the balancer's certificates", c.addr)
		}
		if resp, err = c.getWith(ctx, "https", PathPrimary, c.timeout()); err != nil {
			return r, err
		}
	}

	// Require the header, because another service's users may be able to forge the body.
	if !resp.fromNode() {
		return Report{}, fmt.Errorf("%s without a %s header: %w", resp, HeaderNode, ErrNotNode)
	}
	if json.Unmarshal(resp.body, &r) != nil || r.Epoch == "" || r.Role == "" {
		return Report{}, fmt.Errorf("%w: %s", ErrInvalidReport, resp)
	}

	r.FromHealthPort = resp.Header.Get(HeaderTerm) != ""
	return r, nil
}
