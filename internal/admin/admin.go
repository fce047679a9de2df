// Package admin provides the client and the socket for a node's admin requests, which change or
// back up its cluster. A node accepts them on a Unix socket in its data directory, which only the
// directory's owner can open, and also on a TCP address if admin-listen is set. They are not served
// on the health port, because that is open to load balancers.
//
//	GET    /members          returns a healthcheck.Membership
//	POST   /members/{name}   allows a node with an empty data directory to join with this name
//	DELETE /members/{name}   removes a member; no node can join with its name until the name is added again
//	POST   /transfer         transfers leadership, to the member NAME with ?to=NAME
//	GET    /backup           returns a backup of all keys at one point in time
//	POST   /restore          makes a node that waits for its cluster bootstrap one from BackupFile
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

	"github.com/dengine/dengine/internal/protocol"
)

// Paths of the requests.
const (
	PathMembers  = "/members"
	PathTransfer = "/transfer"
	PathBackup   = "/backup"
	PathRestore  = "/restore"
	PathProfile  = "/profile/"
)

// File names of the sockets in a data directory.
const (
	Socket   = "admin.sock" // for the requests of this package
	KVSocket = "kv.sock"    // for /kv, without tokens
)

// BackupFile is the file in a data directory that a request for PathRestore restores.
const BackupFile = "restore.backup"

// Error is the response to a request that the node rejects.
type Error = protocol.Problem

// CodeNotAMember is the error code of a request that names an unknown member.
const CodeNotAMember = "not_a_member"

// Client sends admin requests to one node.
type Client struct {
	Token string // secret for a node's admin-listen; empty: none

	target string // see At
	scheme string
	http   http.Client
}

// At returns a client for a node. target is the node's data directory on this host, or the
// HOST:PORT of its admin-listen. For requests that change nothing, its health port is enough.
// tlsConfig is for an admin-listen with TLS, and nil otherwise.
func At(target string, tlsConfig *tls.Config) *Client {
	c := &Client{target: target, scheme: "http"}
	isLocal := isDir(target)
	if !isLocal && tlsConfig != nil {
		c.scheme = "https"
	}
	c.http.Transport = &http.Transport{
		DisableKeepAlives: true,
		TLSClientConfig:   tlsConfig,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			if isLocal {
				return Dial(ctx, target, Socket)
			}
			return new(net.Dialer).DialContext(ctx, "tcp", target)
		},
	}
	return c
}

// isDir reports whether target is a directory and not HOST:PORT. The directory need not exist.
func isDir(target string) bool {
	if _, _, err := net.SplitHostPort(target); err != nil {
		return true
	}
	info, err := os.Stat(target)
	return err == nil && info.IsDir()
}

// The following four methods store the node's response, a healthcheck.Membership, in members, unless
// that is nil.

// Members asks for the members of the cluster.
func (c *Client) Members(ctx context.Context, members any) error {
	return c.Ask(ctx, http.MethodGet, PathMembers, members)
}

// Add allows a node with an empty data directory to join with this name.
func (c *Client) Add(ctx context.Context, name string, members any) error {
	return c.Ask(ctx, http.MethodPost, PathMembers+"/"+url.PathEscape(name), members)
}

// Remove removes the member with this name.
func (c *Client) Remove(ctx context.Context, name string, members any) error {
	return c.Ask(ctx, http.MethodDelete, PathMembers+"/"+url.PathEscape(name), members)
}

// Transfer transfers leadership to the member with this name. If the name is empty, the leader
// chooses the most up-to-date member.
func (c *Client) Transfer(ctx context.Context, to string, members any) error {
	return c.Ask(ctx, http.MethodPost, PathTransfer+"?to="+url.QueryEscape(to), members)
}

// Backup returns a backup, which the caller reads and closes. If the backup is incomplete, Read
// returns an error. A stale backup needs no quorum, but may lack acknowledged writes.
func (c *Client) Backup(ctx context.Context, isStale bool) (io.ReadCloser, error) {
	resp, err := c.send(ctx, http.MethodGet, fmt.Sprintf("%s?stale=%t", PathBackup, isStale))
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}

// maxResponseBytes is the maximum size of a response in JSON.
const maxResponseBytes = 1 << 20

// Ask sends a request, and stores the JSON of the response in result, unless that is nil.
func (c *Client) Ask(ctx context.Context, method, path string, result any) error {
	resp, err := c.send(ctx, method, path)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if result == nil {
		result = new(struct{})
	}
	if err := decode(resp, result); err != nil {
		return fmt.Errorf("%s did not respond like a node: %v", c.target, err)
	}
	return nil
}

func decode(resp *http.Response, result any) error {
	return json.NewDecoder(io.LimitReader(resp.Body, maxResponseBytes)).Decode(result)
}

// targetHint is the advice in errors for a target that is not the admin port of a running node.
const targetHint = "specify the data directory of a node running on this host, or its admin-listen address (HOST:PORT)"

// send sends a request. It returns an error unless the status is 200.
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
		return nil, fmt.Errorf("contact the node at %s: %w; %s", c.target, errors.Unwrap(err), targetHint)
	}
	if resp.StatusCode == http.StatusOK {
		return resp, nil
	}
	defer resp.Body.Close()
	rejection := &Error{Status: resp.StatusCode}
	if err := decode(resp, rejection); err != nil || rejection.Code == "" {
		return nil, fmt.Errorf("%s is not the admin port of a node: it returned %s", c.target, resp.Status)
	}
	// A health port rejects the method, and the HTTP API rejects the path.
	if resp.StatusCode == http.StatusMethodNotAllowed || rejection.Code == "not_found" {
		return nil, fmt.Errorf("%s is not the admin port of a node; %s", c.target, targetHint)
	}
	if rejection.Code == protocol.CodeHTTPSOnly { // the node's message repeats our placeholder host
		rejection.Message = c.target + " requires TLS; add --certs with the directory that contains ca.crt"
	}
	return nil, rejection
}
