package httpapi

import (
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/memlimit"
	"go.uber.org/zap"
)

// openSocket serves /kv at a socket in the data directory. Only the owner of the directory can
// connect, and can read all data there anyway. So the socket needs no token, and is never closed to
// /kv. It has none of the program's routes.
func (s *Server) openSocket(log *zap.Logger) error {
	ln, err := admin.Listen(s.Node.Config().DataDir, admin.KVSocket)
	if err != nil {
		return err
	}
	a := newAPI(s.Node, newRoutes(), s.Tasks)
	a.security = new(access.Security)
	a.serving = s.api.serving
	a.limits.Conns = memlimit.AdminConns(s.Node.Config().MemoryBytes)
	a.server = httpserver.New(ln, httpserver.Config{Limits: a.limits, WantsBody: a.wantsBody}, log)
	s.socket = a.server
	s.serve("socket", a.server, a)
	return nil
}
