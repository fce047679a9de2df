package livepage

import (
	"cmp"
	"embed"
	"mime"
	"net"
	"net/netip"
	"path"
	"strings"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/valyala/fasthttp"
)

//go:embed static
var static embed.FS

// contentSecurityPolicy restricts the page to scripts, styles and data from its own origin, and
// prevents it from being framed.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// Serve handles requests for the page, its assets, its event stream and its buttons. It reports
// whether it recognised the path.
func (p *Page) Serve(ctx *fasthttp.RequestCtx) bool {
	target := string(ctx.Path())
	if command, ok := strings.CutPrefix(target, "/nodes/"); ok {
		p.serveControl(ctx, command)
		return true
	}

	file := cmp.Or(target[1:], "index.html")
	body, err := static.ReadFile("static/" + file)
	if err != nil && target != "/events" {
		return false
	}

	if !ctx.IsGet() && !ctx.IsHead() {
		protocol.MethodNotAllowed("GET, HEAD").Write(ctx)
		return true
	}
	if p.localOnly && !isLocalHost(string(ctx.Host())) {
		forbid(ctx, "this port is only available locally; open it via localhost or 127.0.0.1")
		return true
	}

	h := &ctx.Response.Header
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	if target == "/events" {
		p.serveEvents(ctx)
		return true
	}

	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("Referrer-Policy", "no-referrer")
	ctx.SetContentType(mime.TypeByExtension(path.Ext(file)))
	ctx.SetBody(body)
	return true
}

// isLocalHost reports whether a Host header is localhost or a loopback address. An attacker could
// point any other name at this machine to give their own page access to ours (DNS rebinding).
func isLocalHost(host string) bool {
	name, _, err := net.SplitHostPort(host)
	if err != nil {
		name = strings.Trim(host, "[]")
	}
	ip, err := netip.ParseAddr(name)
	isLoopback := err == nil && ip.IsLoopback()
	return isLoopback || strings.EqualFold(name, "localhost")
}

func forbid(ctx *fasthttp.RequestCtx, reason string) {
	protocol.NewProblem(fasthttp.StatusForbidden, "forbidden", reason).Write(ctx)
}
