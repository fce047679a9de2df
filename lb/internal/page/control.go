package page

import (
	"context"
	"crypto/subtle"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

// Control has the control socket of the launcher that runs the nodes, and the token that a browser
// needs to use it. With the zero value, the page has no buttons.
type Control struct {
	Socket, Token string
	Faults        bool // the launcher can interrupt a node's network
}

func (c Control) isSet() bool { return c.Socket != "" && c.Token != "" }

const (
	// commandTimeout is long, because a node that starts has to catch up.
	commandTimeout = time.Minute
	// maxResponse is the maximum size of the launcher's response, in bytes.
	maxResponse = 64 << 10
)

// commands returns the launcher's commands for a button. To bring a node back, the page tries
// several, because it does not know what was done to the node.
func (c Control) commands(button string) []string {
	switch {
	case button == "back" && c.Faults:
		return []string{"start", "resume", "heal"}
	case button == "back":
		return []string{"start", "resume"}
	case button == "kill", button == "pause", button == "partition" && c.Faults:
		return []string{button}
	}
	return nil
}

// needless lists the launcher's error codes for a command that the node does not need.
var needless = []string{"running", "not_paused"}

// serveControl sends the command of a button to the launcher. Any website can make a browser send
// requests to this port, so the request must come from this page, in a browser that has the token.
func (p *Page) serveControl(ctx *fasthttp.RequestCtx, target string) {
	name, button, _ := strings.Cut(target, "/")
	commands := p.control.commands(button)
	h := &ctx.Request.Header
	host := string(ctx.Host())
	site := string(h.Peek("Sec-Fetch-Site"))
	token := strings.TrimPrefix(string(h.Peek("Authorization")), "Bearer ")
	_, origin, _ := strings.Cut(string(h.Peek("Origin")), "://") // http or https
	switch {
	case !ctx.IsPost():
		protocol.MethodNotAllowed("POST").Write(ctx)
	case !p.control.isSet():
		forbid(ctx, "the buttons are only available when dengine-up runs the nodes")
	case !isLocal(host), origin != host, site != "" && site != "same-origin":
		forbid(ctx, "only the balancer's own page may do this, and only when opened via localhost or 127.0.0.1; otherwise use dengine-up")
	case subtle.ConstantTimeCompare([]byte(token), []byte(p.control.Token)) != 1:
		forbid(ctx, "missing or invalid token; open the page using the most recent URL printed by dengine-up")
	case commands == nil || !p.knows(name):
		protocol.NewProblem(fasthttp.StatusNotFound, "not_found",
			"there is no such node, or the "+button+" command is not available").Write(ctx)
	default:
		p.run(ctx, name, commands)
	}
}

// knows reports whether a backend has this name.
func (p *Page) knows(name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.now.Nodes, func(n node) bool { return n.Name == name })
}

// run sends commands to the launcher, until the node needs one of them. It forwards the launcher's
// last response.
func (p *Page) run(ctx *fasthttp.RequestCtx, name string, commands []string) {
	for _, command := range commands {
		status, body, err := p.control.send(p.proxy.DialCtx, name, command)
		if err != nil {
			p.log.Warn("the launcher did not respond to a command",
				zap.String("command", command), zap.String("node", name), zap.Error(err))
			protocol.NewProblem(fasthttp.StatusBadGateway, "no_launcher",
				"dengine-up is not responding: "+err.Error()).Write(ctx)
			return
		}
		ctx.SetStatusCode(status)
		ctx.SetContentType("application/json")
		ctx.SetBody(body)
		if !slices.Contains(needless, protocol.ParseProblem(body).Code) {
			p.log.Info("received a command from the live page",
				zap.String("command", command), zap.String("node", name), zap.Int("status", status))
			return
		}
	}
}

// send sends a command to the launcher's control socket, and returns the status and the body of the
// response.
func (c Control) send(ctx context.Context, name, command string) (int, []byte, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", c.Socket)
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: dial}}
	target := "http://launcher/processes/" + url.PathEscape(name) + "/" + command
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, target, nil)
	if err != nil {
		return 0, nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	return resp.StatusCode, body, err
}
