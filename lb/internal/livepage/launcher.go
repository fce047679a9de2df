package livepage

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"reflect"
	"time"

	"github.com/dengine/dengine/lb/internal/routing"
)

// Control specifies the launcher's control socket and the token that a browser must present to use
// it. The zero value disables the page's buttons.
type Control struct {
	Socket, Token string
	Faults        bool // the launcher can partition a node from the network
}

func (c Control) enabled() bool { return c.Socket != "" && c.Token != "" }

const (
	// watchedPollInterval is how often the launcher is polled while the page has viewers. It is shorter
	// than the time that health checks take to notice a paused node.
	watchedPollInterval = 200 * time.Millisecond

	// maxResponseBytes limits the size of the launcher's response.
	maxResponseBytes = 64 << 10
)

// launcherStatus is what the launcher knows and health checks cannot tell. It matches the launcher's
// report.PageStatus.
type launcherStatus struct {
	Command string           `json:"command"` // dengine-up invocation that selects this cluster
	Load    string           `json:"load"`    // command that starts a load
	Faults  map[string]fault `json:"faults"`  // by node name
	Stopped []string         `json:"stopped"` // nodes that were told to stop, including any that are still shutting down
}

// A fault describes a node that is not running normally.
type fault struct {
	Kind   string   `json:"kind"` // down, paused, cut_off or slow
	Detail string   `json:"detail"`
	Undo   []string `json:"undo"` // launcher commands that bring the node back, in order

	Since time.Time `json:"since,omitzero"` // when the node was paused or cut off
}

// silences reports whether the fault keeps the node from responding, although its process is alive.
func (f fault) silences() bool { return f.Kind == "paused" || f.Kind == "cut_off" }

// maxRecoveryMillis is how long after a pause or partition a node is given to pass a health check.
const maxRecoveryMillis = 2000

// A faultMemory remembers pauses and partitions until the health checks have seen them end. Otherwise, a node
// would appear to be down just after it was brought back. It is keyed by node name.
type faultMemory map[string]recentFault

type recentFault struct {
	fault
	endedAt int64 // zero while the launcher reports it
}

// extend returns cur's launcher status, with the faults added from which nodes are still recovering.
func (m *faultMemory) extend(cur state) *launcherStatus {
	previous := *m
	*m = make(faultMemory)
	if cur.Launcher == nil {
		return nil
	}

	status := *cur.Launcher
	status.Faults = make(map[string]fault)
	maps.Copy(status.Faults, cur.Launcher.Faults)
	for _, n := range cur.Nodes {
		recent, wasSilenced := previous[n.Name]
		recent.endedAt = cmp.Or(recent.endedAt, cur.At)
		isRecovering := wasSilenced && n.State != string(routing.StateUp) && cur.At-recent.endedAt < maxRecoveryMillis

		switch f := cur.fault(n.Name); {
		case f.silences():
			(*m)[n.Name] = recentFault{fault: f}
		case isRecovering && f.Kind != "down":
			(*m)[n.Name] = recent
			status.Faults[n.Name] = recent.fault
		}
	}
	return &status
}

// watchLauncher polls the launcher until ctx is done.
func (p *Page) watchLauncher(ctx context.Context) {
	for {
		_, _ = p.pollLauncher(ctx) // the page shows a failure

		interval := sampleInterval
		if p.hasViewers() {
			interval = watchedPollInterval
		}
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return
		}
	}
}

// pollLauncher fetches the launcher's status and tells the viewers if it has changed. If the launcher
// does not respond, its previous status is discarded.
func (p *Page) pollLauncher(ctx context.Context) (*launcherStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, maxSilence)
	defer cancel()
	start := time.Now()
	status, err := p.control.status(ctx)

	if p.setLauncher(status, start) {
		p.update(false)
	}
	return status, err
}

// setLauncher stores the result of a poll that began at start, and reports whether it has news.
func (p *Page) setLauncher(status *launcherStatus, start time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !start.After(p.launcherAt) { // a later poll has overtaken it
		return false
	}

	changed := !reflect.DeepEqual(status, p.launcher)
	p.launcher = status
	p.launcherAt = start
	return changed
}

// status fetches the launcher's status.
func (c Control) status(ctx context.Context) (*launcherStatus, error) {
	code, body, err := c.request(ctx, http.MethodGet, "http://launcher/page")
	if err != nil {
		return nil, err
	}
	if code != http.StatusOK {
		return nil, fmt.Errorf("get the state of the nodes: status %d", code)
	}

	var status launcherStatus
	if err := json.Unmarshal(body, &status); err != nil {
		return nil, fmt.Errorf("read the state of the nodes: %w", err)
	}
	return &status, nil
}

// request sends a request to the launcher's control socket and returns the response status and body.
func (c Control) request(ctx context.Context, method, target string) (int, []byte, error) {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", c.Socket)
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: dial}}

	req, err := http.NewRequestWithContext(ctx, method, target, nil)
	if err != nil {
		return 0, nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	return resp.StatusCode, body, err
}
