package launcher

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"time"

	"github.com/dengine/dengine/internal/security/certs"
	"github.com/dengine/dengine/launcher/internal/cluster"
	"github.com/dengine/dengine/launcher/internal/clusterdir"
	"github.com/dengine/dengine/launcher/internal/control"
	"github.com/dengine/dengine/launcher/internal/process"
	"github.com/dengine/dengine/launcher/internal/report"
	"go.uber.org/zap"
)

var errNilContext = errors.New("the context is nil")

// Run starts the cluster described by cfg and writes its addresses, followed by its events, to out.
// It stops the cluster when ctx is done, the down command is received or the reader of out goes
// away (EPIPE), none of which is an error. Run returns once every process has exited and any
// temporary data has been removed.
//
// If any ports are in use, Run starts nothing and returns an error that lists them. If a process
// fails to start, the error includes its last lines of output. log may be nil.
func Run(ctx context.Context, cfg Config, out io.Writer, log *zap.Logger) (err error) {
	if ctx == nil {
		return errNilContext
	}
	log = cmp.Or(log, zap.NewNop()).Named("launcher")
	options, err := cfg.options()
	if err != nil {
		return err
	}

	suggest := cfg.suggester()
	dir, err := clusterdir.Open(cfg.DataDir, cfg.TempDir, log)
	if err != nil {
		return suggest.explainLocked(ctx, err, options, false)
	}
	if cfg.PortOffset == nil {
		options.PortOffset = dir.PortOffset()
	}

	socket, err := control.Listen(dir.Path, options.PortOffset, cfg.Socket)
	if err != nil {
		return errors.Join(suggest.explainLocked(ctx, err, options, !dir.HasCluster()), dir.Close())
	}
	var server *control.Server
	defer func() {
		err = errors.Join(err, dir.Close())
		socket.Remove()
		if server != nil {
			server.Close() // must come last, because it lets the down command return
		}
	}()

	if err := checkResume(dir.Path, cfg); err != nil {
		return err
	}
	resumed := dir.HasRun()

	options.Dir = dir.Path
	options.Formed = cfg.nodeOptions().resumesCluster(dir)
	options.ControlSocket = socket.Address()
	p, added, err := prepare(ctx, cfg, options, dir, log)
	if err != nil {
		return err
	}

	printer := report.NewPrinter(out, cfg.JSON, cfg.printer(out).text, log)
	defer printer.Close(cfg.SkipGrace)
	emit := printer.Print
	if cfg.onEvent != nil {
		emit = cfg.onEvent
	}

	tlsConfig, err := clientTLS(p.CertsDir(), "")
	if err != nil {
		return err
	}
	c := cluster.New(cluster.Config{
		TLS:          tlsConfig,
		ReadyTimeout: cfg.Wait,
		Grace:        cfg.Grace,
		SkipGrace:    cfg.SkipGrace,
		Command:      suggest.command(),
		Emit:         emit,
		Resumed:      resumed,
		LastRun:      cfg.nodeOptions().lastRun(),
	}, p, dir, log)
	server = control.Serve(socket, c, log)

	err = runUntilShutdown(ctx, cfg, c, added, printer, p.LogDir())
	stopWatching := watchShutdown(context.WithoutCancel(ctx),
		func(context.Context) (report.Status, error) { return c.Status(), nil },
		func(message string) {
			printer.Print(report.Event{Time: time.Now(), Kind: report.EventWaiting, Message: message})
		})
	c.Stop()
	stopWatching()

	// ErrClosed only means that shutdown was requested during startup.
	if err != nil && !errors.Is(err, process.ErrClosed) {
		return err
	}

	printer.Print(report.Event{Time: time.Now(), Kind: report.EventStopped, Message: "cluster stopped"})
	return nil
}

// clientTLS returns a TLS configuration that verifies host (by default, localhost) against the CA
// in dir. If dir is empty, TLS is disabled and it returns nil.
func clientTLS(dir, host string) (*tls.Config, error) {
	if dir == "" {
		return nil, nil
	}
	store, err := certs.Open(dir, certs.Other, time.Now, zap.NewNop())
	if err != nil {
		return nil, err
	}
	return store.HostClient(cmp.Or(host, "localhost")), nil
}

// runUntilShutdown starts the cluster, detaches from the terminal if requested, and blocks until it
// is time to shut down.
func runUntilShutdown(
	ctx context.Context, cfg Config, c *cluster.Cluster, added []string, printer *report.Printer, logDir string,
) error {
	if err := c.Start(ctx, added); err != nil {
		return err
	}

	if cfg.Detach != nil {
		select {
		case <-printer.Ready:
			if err := cfg.Detach(logDir); err != nil {
				return err
			}
		case <-ctx.Done():
		}
	}

	message := "stopping"
	select {
	case <-ctx.Done():
	case <-c.ShutdownRequested():
		message = "`dengine-up down`: stopping"
	case <-printer.OutputClosed:
	}
	printer.Print(report.Event{Time: time.Now(), Kind: report.EventStopping, Message: message})
	return nil
}
