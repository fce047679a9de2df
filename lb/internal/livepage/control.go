package livepage

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

// commandTimeout is generous because a node has to catch up after it starts.
const commandTimeout = time.Minute

// hasButton reports whether the page has the given button.
func (c Control) hasButton(button string) bool {
	return button == "kill" || button == "pause" || button == "back" || (button == "partition" && c.Faults)
}

// tokenHash returns the SHA-256 hash of the token, by which a page knows whether it has the right one, or nil
// if there are no buttons. Any viewer may see it, because the token is random.
func (c Control) tokenHash() []byte {
	if !c.enabled() {
		return nil
	}
	hash := sha256.Sum256([]byte(c.Token))
	return hash[:]
}

// serveControl handles a button press by forwarding it to the launcher. Any website can make a
// browser send requests to this port, so we require both a same-origin request and the token.
func (p *Page) serveControl(ctx *fasthttp.RequestCtx, target string) {
	name, button, _ := strings.Cut(target, "/")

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
	case !p.control.hasButton(button) || !p.hasNode(name):
		protocol.NewProblem(fasthttp.StatusNotFound, "not_found",
			"there is no such node, or the "+button+" command is not available").Write(ctx)
	default:
		p.pressButton(ctx, name, button)
	}
}

// hasNode reports whether there is a backend with the given name.
func (p *Page) hasNode(name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.current.Nodes, func(n node) bool { return n.Name == name })
}

// pressButton runs the commands for a button, unless the press is too old to reflect what the user
// wants.
func (p *Page) pressButton(ctx *fasthttp.RequestCtx, name, button string) {
	// Polling first also avoids leaving a command for a hung launcher to find later.
	launcher, err := p.pollLauncher(p.proxy.DialCtx)
	if err != nil {
		p.reportNoLauncher(ctx, err, "dengine-up is not responding, so nothing was done")
		return
	}

	// The page sends the time of the state that it was showing. After maxSilence, it tells the user
	// that there is no connection, so the press must not take effect when a hung balancer resumes.
	seen, err := ctx.QueryArgs().GetUint("seen")
	if err == nil && time.Since(time.UnixMilli(int64(seen))) > maxSilence {
		protocol.NewProblem(fasthttp.StatusConflict, "page_outdated",
			"the page was out of date, so nothing was done; try again").Write(ctx)
		return
	}

	commands := []string{button}
	if button == "back" {
		commands = launcher.Faults[name].Undo
	}
	if len(commands) == 0 {
		ctx.SetContentType("application/json")
		ctx.SetBody(protocol.MustJSON(map[string]string{"message": name + " is already running"}))
		return
	}

	p.runCommands(ctx, name, commands)
	_, _ = p.pollLauncher(p.proxy.DialCtx) // show the result without waiting for the next poll
}

// runCommands sends commands to the launcher in order, stopping at the first that fails. It relays
// the launcher's last response to the browser.
func (p *Page) runCommands(ctx *fasthttp.RequestCtx, name string, commands []string) {
	commandCtx, cancel := context.WithTimeout(p.proxy.DialCtx, commandTimeout)
	defer cancel()

	for _, command := range commands {
		target := "http://launcher/processes/" + url.PathEscape(name) + "/" + command
		status, body, err := p.control.request(commandCtx, http.MethodPost, target)
		if err != nil {
			p.reportNoLauncher(ctx, err, "dengine-up did not respond, but may still carry out the command")
			return
		}
		p.log.Info("received a command from the live page",
			zap.String("command", command), zap.String("node", name), zap.Int("status", status))

		ctx.SetStatusCode(status)
		ctx.SetContentType("application/json")
		ctx.SetBody(body)
		if status != http.StatusOK {
			return
		}
	}
}

func (p *Page) reportNoLauncher(ctx *fasthttp.RequestCtx, err error, message string) {
	p.log.Warn("the launcher did not respond to a command", zap.ByteString("path", ctx.Path()), zap.Error(err))
	protocol.NewProblem(fasthttp.StatusBadGateway, "no_launcher", message).Write(ctx)
}
