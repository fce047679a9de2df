// Package admin has the client and the socket for a node's admin requests, which change or back up its cluster.
// A node accepts them at a Unix socket in its data directory, which only the owner of the directory can open. With the
// setting admin-listen, it also accepts them at a TCP address. The health port is open to load balancers, so it has no such requests.
//
//	GET    /members          returns a healthcheck.Membership
//	POST   /members/{name}   allows a node with an empty data directory to join with this name
//	DELETE /members/{name}   removes a member; no node can join with its name until the name is added again
//	POST   /transfer         transfers leadership, to the member NAME with ?to=NAME
//	GET    /backup           returns a backup of all keys at one point in time
//	POST   /restore          makes a node that waits for its cluster found one from BackupFile
//
// Every node accepts these requests, and forwards changes of the members to the leader if necessary.
package admin

import (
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
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/protocol"
)

// Paths of the requests.
const (
	PathMembers  = "/members"
	PathTransfer = "/transfer"
	PathBackup   = "/backup"
	PathRestore  = "/restore"
)

// Socket is the file name of the admin socket in a data directory.
const Socket = "admin.sock"

// BackupFile is the file in a data directory that a request for PathRestore restores.
const BackupFile = "restore.backup"

// Error is the response to a request that the node rejects.
type Error = protocol.Problem

// CodeNotAMember is the error code of a request that names an unknown member.
const CodeNotAMember = "not_a_member"

// Client sends admin requests to one node.
type Client struct {
	Token string // secret for a node's admin-listen; empty: none

	at     string
	scheme string
	http   http.Client
}

// At returns a client for a node. The parameter is the node's data directory on this host, or the HOST:PORT of its admin-listen. For
// requests that change nothing, its health port is enough.
// encryption is for an admin-listen with TLS, and nil otherwise.
func At(at string, encryption *tls.Config) *Client {
	c := &Client{at: at, scheme: "http"}
	dial := func(ctx context.Context) (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "tcp", at) }
	if isDir(at) {
		dial = func(ctx context.Context) (net.Conn, error) { return dialDir(ctx, at) }
	} else if encryption != nil {
		c.scheme = "https"
	}
	c.http.Transport = &http.Transport{DisableKeepAlives: true, TLSClientConfig: encryption, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) }}
	return c
}

// isDir reports whether at is a directory and not HOST:PORT. The directory need not exist.
func isDir(at string) bool {
	_, _, notAddress := net.SplitHostPort(at)
	info, err := os.Stat(at)
	return notAddress != nil || err == nil && info.IsDir()
}

// Members returns the members of the cluster.
func (c *Client) Members(ctx context.Context) (m healthcheck.Membership, err error) {
	return m, c.Ask(ctx, http.MethodGet, PathMembers, &m)
}

// leaderPatience is how long FromLeader waits for a leader, which may hang.
const leaderPatience = 2 * time.Second

// FromLeader returns the members according to the leader that m names, from its health port. It returns m itself if the leader does
// not answer in time.
func FromLeader(ctx context.Context, m healthcheck.Membership) healthcheck.Membership {
	if m.Leader.ID == m.Node || m.Leader.Health == "" {
		return m
	}
	ctx, cancel := context.WithTimeout(ctx, leaderPatience)
	defer cancel()
	if led, err := At(m.Leader.Health, nil).Members(ctx); err == nil && led.Cluster == m.Cluster {
		return led
	}
	return m
}

// Add allows a node with an empty data directory to join with this name.
func (c *Client) Add(ctx context.Context, name string) (m healthcheck.Membership, err error) {
	return m, c.Ask(ctx, http.MethodPost, PathMembers+"/"+url.PathEscape(name), &m)
}

// Remove removes the member with this name.
func (c *Client) Remove(ctx context.Context, name string) (m healthcheck.Membership, err error) {
	return m, c.Ask(ctx, http.MethodDelete, PathMembers+"/"+url.PathEscape(name), &m)
}

// Transfer transfers leadership to the member with this name. If the name is empty, the leader chooses the most up-to-date member.
func (c *Client) Transfer(ctx context.Context, to string) (m healthcheck.Membership, err error) {
	return m, c.Ask(ctx, http.MethodPost, PathTransfer+"?to="+url.QueryEscape(to), &m)
}

// Backup returns a backup, which the caller reads and closes. If the backup is incomplete, Read returns an error.
func (c *Client) Backup(ctx context.Context) (io.ReadCloser, error) {
	resp, err := c.send(ctx, http.MethodGet, PathBackup)
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

// maxAnswer is the maximum size of a response in JSON.
const maxAnswer = 1 << 20

// Ask sends a request, and stores the JSON of the response in answer.
func (c *Client) Ask(ctx context.Context, method, path string, answer any) error {
	resp, err := c.send(ctx, method, path)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxAnswer)).Decode(answer); err != nil {
		return fmt.Errorf("%s does not respond like a node: %v", c.at, err)
	}
	return nil
}

func (c *Client) send(ctx context.Context, method, path string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, c.scheme+"://localhost"+path, nil)
	if err != nil {
		return nil, err
	}
	if c.Token != "" {
		req.Header.Set("Authorization", "Bearer "+c.Token)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, fmt.Errorf("ask the node at %s: %w: name the data directory of a node that runs on this host, or the HOST:PORT of its admin-listen", c.at, errors.Unwrap(err))
	}
	if resp.StatusCode == http.StatusOK {
		return resp, nil
	}
	defer resp.Body.Close()
	rejection := &Error{Status: resp.StatusCode}
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxAnswer)).Decode(rejection); err != nil || rejection.Code == "" {
		return nil, fmt.Errorf("%s is not the admin port of a node: its response is %s", c.at, resp.Status)
	}
	if resp.StatusCode == http.StatusMethodNotAllowed || rejection.Code == "not_found" { // from a health port, or from the HTTP API
		return nil, fmt.Errorf("%s is not the admin port of a node: name the data directory of a node that runs on this host, or the HOST:PORT of its admin-listen", c.at)
	}
	return nil, rejection
}

// Listen opens the admin socket in a data directory. Only the owner of the directory can connect to the socket.
func Listen(directory string) (net.Listener, error) {
	dir, err := os.Open(directory)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	// The previous run has left its socket.
	if err := os.Remove(filepath.Join(directory, Socket)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	ln, err := net.Listen("unix", socketPath(dir))
	if err != nil {
		return nil, fmt.Errorf("open the admin socket in %s: %w", directory, err)
	}
	ln.(*net.UnixListener).SetUnlinkOnClose(false) // the name below /proc no longer works then
	if err := os.Chmod(filepath.Join(directory, Socket), 0o600); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return ln, nil
}

// dialDir connects to the admin socket in a data directory.
func dialDir(ctx context.Context, directory string) (net.Conn, error) {
	dir, err := os.Open(directory)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socketPath(dir))
	if errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED) {
		return nil, errNotRunning
	}
	return conn, err
}

var errNotRunning = errors.New("no node runs with this data directory")

// socketPath returns a path for the admin socket in an open directory. Linux allows only 107 bytes for the path of a socket, and
// macOS 103. On Linux, the path is short for every directory.
func socketPath(dir *os.File) string {
	if runtime.GOOS != "linux" {
		return filepath.Join(dir.Name(), Socket)
	}
	return fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), Socket)
}
