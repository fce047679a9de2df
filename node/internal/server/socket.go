package server

import (
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/httpapi"
	"github.com/dengine/dengine/node/internal/memlimit"
	"go.uber.org/zap"
)

// openSocket serves /kv on a Unix socket in the data directory. Only the directory's owner can
// connect, and they can already read all of the data, so no token is required and /kv is always
// enabled. Application routes are not served.
func (s *Server) openSocket(log *zap.Logger) error {
	cfg := s.Node.Config()
	ln, err := admin.Listen(cfg.DataDir, admin.KVSocket)
	if err != nil {
		return err
	}

	api := httpapi.New(s.serveCtx, s.Node.ForOwner(), httpapi.Config{Security: new(access.Security)})
	limits := httpapi.DefaultLimits(cfg)
	limits.Conns = memlimit.AdminConns(cfg.MemoryBytes)
	s.socket = api.NewServer(ln, httpserver.Config{Limits: limits}, log)
	s.serve("socket", s.socket, api)
	return nil
}
