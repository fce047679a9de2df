package livepage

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

// Control specifies the launcher's control socket and the token that a browser must present to use
// it. The zero value disables the page's buttons.
type Control struct {
	Socket, Token string
	Faults        bool // the launcher can partition a node from the network
}

func (c Control) enabled() bool { return c.Socket != "" && c.Token != "" }

const (
	// commandTimeout is generous because a node has to catch up after it starts.
	commandTimeout = time.Minute
	// maxResponseBytes limits the size of the launcher's response.
	maxResponseBytes = 64 << 10
)

// commands returns the launcher commands for a button. Bringing a node back can take several tries,
// because the page does not know how it was taken down.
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

// noOpCodes lists the error codes that the launcher returns when a command is unnecessary.
var noOpCodes = []string{"running", "not_paused"}

// serveControl handles a button press by forwarding it to the launcher. Any website can make a
// browser send requests to this port, so we require both a same-origin request and the token.
func (p *Page) serveControl(ctx *fasthttp.RequestCtx, target string) {
	name, button, _ := strings.Cut(target, "/")
	commands := p.control.commands(button)

	h := &ctx.Request.Header
	host := string(ctx.Host())
	site := string(h.Peek("Sec-Fetch-Site"))
	token := strings.TrimPrefix(string(h.Peek("Authorization")), "Bearer ")
	_, origin, _ := strings.Cut(string(h.Peek("Origin")), "://") // strip the scheme

	switch {
	case !ctx.IsPost():
		protocol.MethodNotAllowed("POST").Write(ctx)
	case !p.control.enabled():
		forbid(ctx, "the buttons are only available when dengine-up runs the nodes")
	case !isLocalHost(host), origin != host, site != "" && site != "same-origin":
		forbid(ctx,
			"only the balancer's own page may do this, and only when opened via localhost or 127.0.0.1; otherwise use dengine-up")
	case subtle.ConstantTimeCompare([]byte(token), []byte(p.control.Token)) != 1:
		forbid(ctx, "missing or invalid token; open the page using the most recent URL printed by dengine-up")
	case commands == nil || !p.hasNode(name):
		protocol.NewProblem(fasthttp.StatusNotFound, "not_found",
			"there is no such node, or the "+button+" command is not available").Write(ctx)
	default:
		p.runCommands(ctx, name, commands)
	}
}

// hasNode reports whether there is a backend with the given name.
func (p *Page) hasNode(name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.current.Nodes, func(n node) bool { return n.Name == name })
}

// runCommands sends commands to the launcher in order, stopping at the first that is not a no-op.
// It relays the launcher's last response to the browser.
func (p *Page) runCommands(ctx *fasthttp.RequestCtx, name string, commands []string) {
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
		if !slices.Contains(noOpCodes, protocol.ParseProblem(body).Code) {
			p.log.Info("received a command from the live page",
				zap.String("command", command), zap.String("node", name), zap.Int("status", status))
			return
		}
	}
}

// send sends a command to the launcher's control socket and returns the response status and body.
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

	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	return resp.StatusCode, body, err
}
