package server

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/dengine/dengine/internal/admin"
	"github.com/dengine/dengine/internal/http/httpserver"
	"github.com/dengine/dengine/internal/protocol"
	"github.com/dengine/dengine/node/internal/clock"
	"github.com/dengine/dengine/node/internal/consensus"
	"github.com/dengine/dengine/node/internal/disk"
	"github.com/dengine/dengine/node/internal/disk/backup"
	"github.com/dengine/dengine/node/internal/kv"
	"github.com/valyala/fasthttp"
	"go.uber.org/zap"
)

// withBackups serves backups, and passes other requests to next. Backups cannot use an http.Handler,
// because fasthttpadaptor streams in pieces of 4 KiB.
func (a *adminServer) withBackups(next fasthttp.RequestHandler) fasthttp.RequestHandler {
	return func(ctx *fasthttp.RequestCtx) {
		switch {
		case string(ctx.Path()) != admin.PathBackup:
			next(ctx)
		case ctx.IsGet(), ctx.IsHead():
			a.serveBackup(ctx)
		default:
			ctx.Error(http.StatusText(http.StatusMethodNotAllowed), http.StatusMethodNotAllowed)
			ctx.Response.Header.Set("Allow", "GET, HEAD")
		}
	}
}

// serveBackup streams a backup without blocking writes. If the backup fails partway, the connection is
// closed so that the client does not mistake it for a complete one.
func (a *adminServer) serveBackup(ctx *fasthttp.RequestCtx) {
	release, ok := a.reserveForBackup()
	if !ok {
		protocol.NewProblem(http.StatusServiceUnavailable, protocol.CodeOverloaded,
			"not enough memory for another concurrent backup; try again later or use another node").Write(ctx)
		return
	}

	b, err := a.takeBackup(string(ctx.QueryArgs().Peek("stale")) == "true", isSocket(ctx))
	if err != nil {
		release()
		protocol.NewProblem(http.StatusServiceUnavailable, "not_ready", err.Error()).Write(ctx)
		return
	}

	ctx.SetContentType("application/octet-stream")
	httpserver.Stream(ctx, func(w io.Writer) error { return a.writeBackup(w, b) }, release)
}

// writeBackup writes b to w, and leaves time for the cluster's writes if there are any.
func (a *adminServer) writeBackup(w io.Writer, b consensus.Backup) error {
	n := a.node
	index := func() (uint64, error) { return n.AppliedIndex(), nil }
	pause := disk.WhileBusy(index, func(d time.Duration) { clock.Sleep(n.Context(), d) })

	if err := backup.WritePaced(n.Context(), w, b.Lineage, b.State, pause); err != nil {
		n.Log().Info("backup failed", zap.Uint64("index", b.State.Index()), zap.Error(err))
		return err
	}
	n.Log().Info("backup completed", zap.Uint64("index", b.State.Index()), zap.Int("keys", b.State.Len()))
	return nil
}

// takeBackup returns a backup that includes every acknowledged write. If stale is true, it uses the
// node's local state instead, however old.
func (a *adminServer) takeBackup(stale, isOwner bool) (b consensus.Backup, err error) {
	group := a.node.Group
	take := group.StaleBackup
	var hint string
	if !stale {
		take = func() (consensus.Backup, error) { return group.Backup(context.Background()) }
		hint = `; if the cluster has lost its quorum or been superseded, "backup --stale" saves this node's own data`
	}

	if isOwner {
		b, err = take()
	} else {
		b, err = group.BackupForClient(take)
	}
	if err != nil {
		return b, errors.New(a.node.Explain("this node cannot take a backup now", err) + hint)
	}
	return b, nil
}

// backupBufferBytes is the fixed memory overhead of a backup.
const backupBufferBytes = 1 << 20

// reserveForBackup reserves memory for a backup until release is called. A running backup pins
// values that are overwritten, so in the worst case it costs a full copy of the state. The budget
// allows for one copy of a store that has reached its quota. The reservation always succeeds if no
// other backup is running.
func (a *adminServer) reserveForBackup() (release func(), ok bool) {
	size := int64(a.node.Group.State().Bytes()) + backupBufferBytes
	limit := int64(a.node.Config().MemoryBytes / kv.DataDivisor)
	for {
		reserved := a.backupBytes.Load()
		if reserved > 0 && reserved+size > limit {
			return nil, false
		}
		if a.backupBytes.CompareAndSwap(reserved, reserved+size) {
			return func() { a.backupBytes.Add(-size) }, true
		}
	}
}
