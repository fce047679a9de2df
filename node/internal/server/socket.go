package server

import (
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/httpapi"
	"github.com/dengine/dengine/node/internal/memlimit"
	"go.uber.org/zap"
)

// openSocket serves /kv at a socket in the data directory. Only the owner of the directory can
// connect, and can read all data there anyway. So the socket needs no token, and is never closed to
// /kv. It has none of the program's routes.
func (s *Server) openSocket(log *zap.Logger) error {
	cfg := s.Node.Config()
	ln, err := admin.Listen(cfg.DataDir, admin.KVSocket)
	if err != nil {
		return err
	}
	api := httpapi.New(s.serving, s.Node, httpapi.Config{Security: new(access.Security)})
	limits := httpapi.DefaultLimits(cfg)
	limits.Conns = memlimit.AdminConns(cfg.MemoryBytes)
	s.socket = api.NewServer(ln, httpserver.Config{Limits: limits}, log)
	s.serve("socket", s.socket, api)
	return nil
}
