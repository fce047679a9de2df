package control

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/dengine/dengine/launcher/internal/report"
)

// ErrNotRunning is returned when nothing is listening on the control socket.
var ErrNotRunning = errors.New("no dengine-up is running")

// Client sends commands to a running dengine-up.
type Client struct {
	socket string
	http   http.Client
}

// NewClient returns a client for the given control socket, which may be a symlink. It does not
// connect until the first request.
func NewClient(socket string) *Client {
	socket = resolve(socket)
	transport := &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dial(ctx, socket)
		},
	}
	return &Client{socket: socket, http: http.Client{Transport: transport}}
}

// Status fetches the cluster's status.
func (c *Client) Status(ctx context.Context) (report.Status, error) {
	var s report.Status
	err := c.call(ctx, http.MethodGet, "/status", &s)
	return s, err
}

// Send applies an action to the named processes (n1, n2, …, lb, leader or follower), waits for it
// to take effect and returns a message for the user. If names is empty, the action uses its default
// target. delay is only used by the slow action. The down action stops the whole cluster.
func (c *Client) Send(ctx context.Context, action string, names []string, delay time.Duration) (string, error) {
	command := append([]string{"dengine-up", action}, names...)
	if delay > 0 {
		command = append(command, "--by", delay.String())
	}
	target := cmp.Or(strings.Join(names, ","), DefaultTarget)
	query := url.Values{"command": {strings.Join(command, " ")}, "by": {delay.String()}}

	var r response
	err := c.call(ctx, http.MethodPost, "/processes/"+url.PathEscape(target)+"/"+action+"?"+query.Encode(), &r)
	return r.Message, err
}

// Socket returns the path of the control socket, even if the client was created from a link.
func (c *Client) Socket() string { return c.socket }

// IsRunning reports whether dengine-up is listening on the socket.
func (c *Client) IsRunning() bool { return isListening(c.socket) }

// call sends a request and decodes the JSON response into result. If the status is not 200, it
// returns the server's message as an error.
func (c *Client) call(ctx context.Context, method, path string, result any) error {
	if pid := parsePID(c.socket); process.IsStopped(pid) {
		return fmt.Errorf("dengine-up (pid %d) is stopped, perhaps by Ctrl-Z, and cannot respond; "+
			"resume it with \"bg\" in its terminal, or with: kill -CONT %d",
			pid, pid)
	}

	req, err := http.NewRequestWithContext(ctx, method, "http://dengine-up"+path, nil)
	if err != nil {
		return err
	}
	resp, err := c.http.Do(req)
	if errors.Is(err, ErrNotRunning) {
		return ErrNotRunning
	}
	if err != nil {
		return fmt.Errorf("send a command to dengine-up (socket %s): %w", c.socket, err)
	}
	defer resp.Body.Close()

	var failure response
	if resp.StatusCode != http.StatusOK {
		result = &failure
	}
	if err := json.NewDecoder(resp.Body).Decode(result); err != nil {
		return fmt.Errorf("read the response from dengine-up (%s): %w", resp.Status, err)
	}
	if resp.StatusCode != http.StatusOK {
		return errors.New(failure.Message)
	}
	return nil
}
