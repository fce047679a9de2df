package server

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/healthcheck"
	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/internal/security/access"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/engine"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/dengine/dengine/node/internal/memlimit"
	"github.com/valyala/fasthttp"
	"github.com/valyala/fasthttp/fasthttpadaptor"
	"go.uber.org/zap"
)

// adminServer serves the requests of package admin, on the socket in the data directory and on
// engine.Config.AdminListen.
type adminServer struct {
	node    *engine.Node
	servers []*httpserver.Server

	backupBytes atomic.Int64 // the memory that running backups may come to need
}

// openAdmin opens the admin ports and starts to serve them.
func (s *Server) openAdmin(log *zap.Logger) error {
	n := s.Node
	cfg := n.Config()
	socket, err := admin.Listen(cfg.DataDir, admin.Socket)
	if err != nil {
		return err
	}
	port, err := listen(cfg.AdminListen, "admin")
	if err != nil {
		return errors.Join(err, socket.Close())
	}
	config := httpserver.OperatorConfig{Conns: memlimit.AdminConns(cfg.MemoryBytes)}
	servers := []*httpserver.Server{httpserver.NewForOperators(socket, config, log)}
	security := n.Security()
	if port != nil {
		config.Hosts = security.API.Hosts // no website can reach the socket
		config.TLS = security.Certs.Server()
		config.Mode = security.TLS
		servers = append(servers, httpserver.NewForOperators(port, config, log))
	}
	s.admin = &adminServer{node: n, servers: servers}
	routes := fasthttpadaptor.NewFastHTTPHandler(s.admin.routes())
	handler := httpserver.OperatorHandler(onlyAdmins(security.Tokens, routes))
	for _, server := range servers {
		s.serve("admin", server, handler)
	}
	return nil
}

// routes returns the handler for all requests of package admin.
//
// The handlers must not pass the context of a request on. It is a fasthttp.RequestCtx, which the
// server reuses after the response, when a dial that the handler has begun may still read it.
func (a *adminServer) routes() http.Handler {
	n := a.node
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+admin.PathMembers, func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, n.Group.Members())
	})
	mux.HandleFunc("POST "+admin.PathMembers+"/{name}", a.serveChange(func(ctx context.Context, r *http.Request) error {
		return n.Group.AddMember(ctx, r.PathValue("name"))
	}))
	mux.HandleFunc("DELETE "+admin.PathMembers+"/{name}", a.serveChange(func(ctx context.Context, r *http.Request) error {
		return n.Group.RemoveMember(ctx, r.PathValue("name"))
	}))
	mux.HandleFunc("POST "+admin.PathTransfer, a.serveChange(func(ctx context.Context, r *http.Request) error {
		return n.Group.TransferLeadership(ctx, r.URL.Query().Get("to"))
	}))
	mux.HandleFunc("POST "+admin.PathRestore, a.serveChange(func(_ context.Context, r *http.Request) error {
		// Any value counts, so that copy=1 cannot create a successor by accident.
		return n.Group.Restore(r.URL.Query().Has("copy"))
	}))
	mux.HandleFunc("GET "+admin.PathBackup, a.serveBackup)
	mux.HandleFunc("GET "+admin.PathProfile+"{name}", a.serveProfile)
	mux.HandleFunc("GET "+healthcheck.PathStatus, func(w http.ResponseWriter, r *http.Request) {
		writeJSON(w, http.StatusOK, status(n, r.URL.Query())) // for doctor, if the node has no health port
	})
	return mux
}

// close closes the admin ports. It waits at most limit for open requests.
func (a *adminServer) close(limit time.Duration) {
	if a == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	for _, server := range a.servers {
		_ = server.Shutdown(ctx) // the clients that remain lose their connections
		_ = server.Close()
	}
	_ = os.Remove(filepath.Join(a.node.Config().DataDir, admin.Socket)) // if this fails, the next start removes the socket
}

// serveChange returns a handler that changes the members, and responds with the new members.
func (a *adminServer) serveChange(do func(context.Context, *http.Request) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Origin") != "" { // any website could make an operator's browser send this request
			writeError(w, http.StatusForbidden, "forbidden",
				"browsers cannot change the membership; send the request without an Origin header")
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), a.node.Config().WriteTimeout)
		defer cancel()
		if err := do(ctx, r); err != nil {
			code := consensus.ChangeCode(err)
			refused := changeErrors[code]
			writeError(w, refused.status, code, a.node.Explain(refused.message, err))
			return
		}
		ctx, cancel = context.WithTimeout(ctx, a.node.Config().HeartbeatTimeout)
		defer cancel()
		a.awaitLeader(ctx)
		writeJSON(w, http.StatusOK, a.node.Group.Members())
	}
}

// awaitLeader blocks until the node knows a leader, or ctx is done. It knows none for a moment after a
// transfer of leadership, or the removal of the leader.
func (a *adminServer) awaitLeader(ctx context.Context) {
	for r := a.node.Group.Report(); r.Leader.ID == ""; r = a.node.Group.Report() {
		select {
		case <-a.node.Group.Changed(r.Epoch):
		case <-ctx.Done():
			return
		}
	}
}

// serveBackup streams a backup while writes continue. If the backup fails, serveBackup closes the
// connection, so that the client notices that the backup is incomplete.
func (a *adminServer) serveBackup(w http.ResponseWriter, r *http.Request) {
	release, hasRoom := a.reserveForBackup()
	if !hasRoom {
		writeError(w, http.StatusServiceUnavailable, protocol.CodeOverloaded,
			"not enough memory for another concurrent backup; try again later or use another node")
		return
	}
	defer release()
	b, err := a.takeBackup(r.URL.Query().Get("stale") == "true")
	if err != nil {
		writeError(w, http.StatusServiceUnavailable, "not_ready", err.Error())
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	// After a flush, each Write sends its data instead of keeping them in memory.
	_ = http.NewResponseController(w).Flush()
	if err := backup.Write(a.node.Context(), w, b.Lineage, b.State); err != nil {
		a.node.Log().Info("backup failed", zap.Uint64("index", b.State.Index()), zap.Error(err))
		panic(http.ErrAbortHandler)
	}
	a.node.Log().Info("backup completed", zap.Uint64("index", b.State.Index()), zap.Int("keys", b.State.Len()))
}

// takeBackup returns a state with every acknowledged write or, if isStale, whatever this node has.
func (a *adminServer) takeBackup(isStale bool) (b consensus.Backup, err error) {
	var hint string
	if isStale {
		b, err = a.node.Group.StaleBackup()
	} else {
		b, err = a.node.Group.Backup(context.Background())
		hint = `; if the cluster has lost its quorum, "backup --stale" saves this node's own data`
	}
	if err != nil {
		return b, errors.New(a.node.Explain("this node cannot take a backup now", err) + hint)
	}
	return b, nil
}

// backupBufferBytes is the memory that a backup needs for itself.
const backupBufferBytes = 1 << 20

// reserveForBackup reserves memory for a backup until release is called. While a backup runs, the
// values that clients overwrite stay in memory, so each backup can cost a copy of the state. The memory
// budget has room for one copy of a full quota. A single backup always gets its memory.
func (a *adminServer) reserveForBackup() (release func(), hasRoom bool) {
	bytes := int64(a.node.Group.State().Bytes()) + backupBufferBytes
	limit := int64(a.node.Config().MemoryBytes / kv.DataDivisor)
	for {
		reserved := a.backupBytes.Load()
		if reserved > 0 && reserved+bytes > limit {
			return nil, false
		}
		if a.backupBytes.CompareAndSwap(reserved, reserved+bytes) {
			return func() { a.backupBytes.Add(-bytes) }, true
		}
	}
}

// writeJSON writes v as JSON. It ignores errors, because they only mean that the client has
// disconnected.
func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v)
}

// writeError rejects a request.
func writeError(w http.ResponseWriter, status int, code, message string) {
	writeJSON(w, status, protocol.NewProblem(status, code, message))
}

// changeErrors has the response for each error code of a change (consensus.ChangeCode).
var changeErrors = map[string]struct {
	status  int
	message string
}{
	"bad_request":      {http.StatusBadRequest, "the request is invalid"},
	"not_a_member":     {http.StatusNotFound, "there is no such member"},
	"is_member":        {http.StatusConflict, "nothing was changed"},
	"last_voter":       {http.StatusConflict, "the last voter cannot be removed"},
	"no_majority":      {http.StatusConflict, "start the members that are down first"},
	"change_under_way": {http.StatusConflict, "another membership change is in progress; try again shortly"},
	"old_versions":     {http.StatusConflict, "nothing was changed"},
	"cannot_lead":      {http.StatusConflict, "leadership was not transferred"},
	"too_many_names":   {http.StatusConflict, "nothing was changed"},
	"not_restored":     {http.StatusConflict, "nothing was changed"},
	"no_leader":        {http.StatusServiceUnavailable, "this operation requires a leader, and none was found in time"},
	"shutting_down":    {http.StatusServiceUnavailable, "this node is shutting down; use another node"},
	"out_of_service":   {http.StatusServiceUnavailable, "this node is out of service; use another node"},
	"starting":         {http.StatusServiceUnavailable, "this node is starting; use another node"},
	"outcome_unknown":  {http.StatusGatewayTimeout, "the membership may have changed; list the members before you try again"},
	"internal":         {http.StatusInternalServerError, "failed to change the membership"},
}

// onlyAdmins returns a handler that rejects clients without the admin permission. Clients of the socket
// in the data directory need no token, because only the owner of the directory can connect to it.
func onlyAdmins(tokens *access.Tokens, next fasthttp.RequestHandler) fasthttp.RequestHandler {
	return func(ctx *fasthttp.RequestCtx) {
		if _, isSocket := ctx.LocalAddr().(*net.UnixAddr); !isSocket {
			if p := tokens.CheckAdmin(ctx.Request.Header.Peek("Authorization")); p != nil {
				p.Write(ctx)
				return
			}
		}
		next(ctx)
	}
}
