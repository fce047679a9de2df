package livepage

import (
	"slices"
	"strings"

	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/lb/internal/routing"
	"github.com/dengine/dengine/lb/internal/traffic"
)

// mayShowPaths reports whether viewers could read the data anyway. The page needs no token, and a path can
// hold a secret, as in /kv/sessions/ID. A service may also have logins that we cannot know of, so only viewers
// on this machine qualify.
func (p *Page) mayShowPaths() bool {
	if !p.localOnly || p.HasTokens {
		return false
	}

	nodes := p.proxy.Registry.View().Nodes
	isKnown := slices.ContainsFunc(nodes, func(n routing.Node) bool { return n.Up })
	return isKnown && !slices.ContainsFunc(nodes, func(n routing.Node) bool { return n.Tokens || n.TokensFile })
}

// forViewers returns slow requests as viewers may see them. It is applied when they are sent, since tokens can
// be introduced after a request was recorded.
func (p *Page) forViewers(slow []traffic.Record) []traffic.Record {
	if p.mayShowPaths() {
		return slow
	}

	slow = slices.Clone(slow)
	for i := range slow {
		slow[i].Path = hideParameters(slow[i].Path)
	}
	return slow
}

// hideParameters keeps only whether a path is for /kv. In any other, even the first segment can be a parameter.
func hideParameters(path string) string {
	switch {
	case path == protocol.PathKV:
		return path
	case strings.HasPrefix(path, protocol.PathKV+"/"):
		return protocol.PathKV + "/…"
	}
	return "/…"
}
