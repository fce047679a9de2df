package lb

import (
	"context"
	"errors"
	"net"
	"time"

	"go.uber.org/zap"
)

// ErrDrain indicates that requests were still in flight when Run returned.
var ErrDrain = errors.New("requests were still in flight when the drain timeout expired")

const (
	// lastResponses is how long the responses to the remaining requests may take after the drain
	// timeout.
	lastResponses = time.Second
	// lastErrors replaces lastResponses while new connections wait for a successor. It is enough for
	// the errors of the requests that wait for a backend.
	lastErrors = 25 * time.Millisecond
	// shortRequest is the time for which a balancer lets new connections wait for its successor, so
	// that its own last requests can end.
	shortRequest = time.Second
	// slowWrite replaces shortRequest while a backend is processing one of the last writes. New
	// connections are merely delayed by the wait, whereas an aborted write has an unknown outcome.
	slowWrite = 3 * time.Second
)

// Linger gives clients time to notice that the balancer is about to shut down. It makes /readyz
// fail and closes each connection after its next response, but leaves the port open and blocks for
// d. It returns immediately if the port is reachable only from this host.
func (b *Balancer) Linger(d time.Duration) {
	if addr, isTCP := b.server.Addr().(*net.TCPAddr); !isTCP || addr.IP.IsLoopback() {
		return
	}
	b.server.Drain()
	b.log.Info("still accepting connections before the drain", zap.Duration("for", d))
	time.Sleep(d)
}

// ExpectSuccessor tells the balancer that its sockets will outlive it and be taken over by another
// balancer after Run returns. Run then keeps accepting connections during the drain, since they
// would otherwise queue until it finished. Call it before cancelling Run's context.
func (b *Balancer) ExpectSuccessor() { b.hasSuccessor.Store(true) }

// drain makes /readyz fail, closes the client ports and waits for their connections to close. When
// the drain timeout expires, it closes any that remain and returns ErrDrain, unless they were all
// tunnels or TCP connections.
func (b *Balancer) drain() error {
	b.server.Drain()
	b.admin.Drain()
	b.proxy.IsStopping.Store(true)
	hasSuccessor := b.hasSuccessor.Load()
	b.log.Info("draining", zap.Int64("in_flight", b.traffic.InFlight.Load()),
		zap.Int64("held", b.proxy.Queue.Requests.Used()), zap.Bool("accepting", hasSuccessor))
	ctx, cancel := context.WithTimeout(context.Background(), b.cfg.Load().DrainTimeout)
	defer cancel()
	if hasSuccessor {
		b.handOver(ctx)
		return b.closeConns(lastErrors)
	}
	b.closePorts()
	b.awaitConns(ctx, anyTime)
	_ = b.server.AwaitTunnels(ctx) // closeConns finds what is left
	return b.closeConns(lastResponses)
}

// handOver accepts connections until only short requests are in flight or ctx is done. It then
// closes the ports and waits for the short requests and the last writes. See DESIGN.md for the
// rationale.
func (b *Balancer) handOver(ctx context.Context) {
	began := time.Now()
	b.awaitConns(ctx, func(opened time.Time) bool {
		// Ideally no request is in flight, but that never happens on a busy balancer, so the longer we
		// wait, the older the requests we tolerate.
		return time.Since(opened) > min(time.Since(began)/10, shortRequest)
	})
	recently := time.Now().Add(-shortRequest)
	b.closePorts() // first accepts the connections that have arrived
	closed := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), slowWrite)
	defer cancel()
	b.awaitConns(ctx, func(opened time.Time) bool {
		isShort := opened.After(recently) && time.Since(closed) < shortRequest
		return isShort || b.proxy.LastWrites.Load() > 0
	})
}

// anyTime selects all connections for awaitConns.
func anyTime(time.Time) bool { return true }

// awaitConns blocks until ctx is done or mustEnd returns false for the opening time of every client
// connection. Tunnels are ignored.
func (b *Balancer) awaitConns(ctx context.Context, mustEnd func(opened time.Time) bool) {
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for b.server.HasConn(mustEnd) || b.stream.HasConn(mustEnd) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// closePorts closes the ports for clients. Afterwards, all connections that were accepted are known.
func (b *Balancer) closePorts() {
	for _, ln := range b.ports {
		_ = ln.Close() // an error means that it is closed
	}
	b.accepting.Wait()
	if err := b.server.ClosePort(); err != nil {
		b.log.Warn("failed to close the client port cleanly", zap.Error(err))
	}
}

// closeConns closes the remaining client connections. If they have requests in flight, it allows
// grace for the responses and returns ErrDrain.
func (b *Balancer) closeConns(grace time.Duration) (err error) {
	if b.server.HasConn(anyTime) {
		err = ErrDrain
		close(b.overdue) // requests that wait for a backend get an error
		ctx, cancel := context.WithTimeout(context.Background(), grace)
		defer cancel()
		b.awaitConns(ctx, anyTime)
	}
	// If nothing is left, the connections to backends stay, so that the session can be closed.
	if b.traffic.InFlight.Load() > 0 || b.stream.HasConn(anyTime) {
		b.cancel()
		b.registry.Abort()
	}
	_ = b.server.Close() // closePorts has reported any error of the port
	b.stream.Wait()
	return err
}

// closeAdmin closes the admin port. It is the last port, so that operators can watch the drain.
func (b *Balancer) closeAdmin() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*adminIdleGrace)
	defer cancel()
	_ = b.admin.Shutdown(ctx)
	_ = b.admin.Close()
}
