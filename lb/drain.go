package lb

import (
	"context"
	"errors"
	"net"
	"time"

	"go.uber.org/zap"
)

// "systemctl restart" starts the new process only after the old one has exited. systemd keeps the
// listening sockets open in between (program.Sockets), so connections are not refused, but they
// queue from the moment the old process stops accepting until the new one is running. To keep that
// gap short, the old process stops accepting as late as possible. After SIGTERM under systemd
// (Balancer.ExpectSuccessor):
//
//  1. It passes its sockets to systemd, fails /readyz and keeps accepting. Each response closes its
//     connection, so a connection is only as old as its request. Pending long polls are answered.
//  2. It waits until every connection is less than a second old, and younger than a tenth of the
//     time since the signal. At that point all earlier requests have completed, and a long one has
//     probably not started. The drain timeout bounds this wait. Tunnels are ignored because they
//     rarely close.
//  3. It stops accepting and waits up to one more second for those last connections, which usually
//     finish within milliseconds. If a backend is processing a complete write that arrived during
//     the drain, it waits up to three seconds instead, because aborting a write leaves its outcome
//     unknown.
//  4. It closes the remaining connections and exits. The admin port accepts connections until then.
//
// New connections wait only for steps 3 and 4 and for the next process to start. This needs no
// extra goroutine: Run performs the steps and polls the connection tables.
//
// A process cannot tell a restart from a stop, so "systemctl stop" follows the same steps. Without
// systemd, the ports are closed first so that another process can bind them.
//
// Why not overlap the processes, as HAProxy does? cloudflare/tableflip passes the sockets to a
// child process, but systemd kills that child during a restart. The library would therefore add a
// second upgrade mechanism, with its own command, rather than replace systemd's socket store. We
// accept two known limits that overlapping would remove:
//
//   - A write that takes more than three seconds, or any other request that takes more than one,
//     can be aborted before its drain timeout expires. This happens if it starts just before step
//     3, which is likely only under a constant stream of long requests.
//   - If the new program fails to start, the old one has already exited. The new one removes the
//     sockets from the store before it reads its settings, so clients are refused rather than left
//     waiting.
//
// "POST /drain" only makes /readyz fail and closes each connection after its response. The ports
// stay open because an upstream load balancer needs a few health checks to notice.
//
// In a pod, the drain starts 5 s after SIGTERM because the Service takes a while to remove the pod.
// The delay is fixed, since a lull in new connections does not mean that no more will arrive. The
// admin port closes last so that operators can watch the drain.

// ErrDrain indicates that requests were still in flight when Run returned.
var ErrDrain = errors.New("requests were still in flight when the drain timeout expired")

const (
	// responseGrace is the extra time allowed for sending responses after the drain timeout
	// expires.
	responseGrace = time.Second
	// handoverResponseGrace replaces responseGrace when new connections are queuing for a
	// successor. It leaves enough time to send errors for held requests.
	handoverResponseGrace = 25 * time.Millisecond
	// shortRequestTimeout is how long new connections may queue for the successor while this
	// balancer finishes its last requests.
	shortRequestTimeout = time.Second
)

// Linger gives clients time to notice that the balancer is about to shut down. It makes /readyz
// fail and closes each connection after its next response, but leaves the port open and blocks for
// d. It returns immediately if the port is reachable only from this host.
func (b *Balancer) Linger(d time.Duration) {
	if addr, ok := b.server.Addr().(*net.TCPAddr); !ok || addr.IP.IsLoopback() {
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
	b.proxy.Stopping.Store(true)
	hasSuccessor := b.hasSuccessor.Load()
	b.log.Info("draining", zap.Int64("in_flight", b.traffic.InFlight.Load()),
		zap.Int64("held", b.proxy.Queue.Requests.Used()), zap.Bool("accepting", hasSuccessor))

	ctx, cancel := context.WithTimeout(context.Background(), b.cfg.Load().DrainTimeout)
	defer cancel()
	if hasSuccessor {
		b.handOver(ctx)
		return b.closeConns(handoverResponseGrace)
	}

	b.closePorts()
	b.waitForConns(ctx, allConns)
	_ = b.server.WaitForTunnels(ctx) // closeConns deals with any that remain
	return b.closeConns(responseGrace)
}

// handOver accepts connections until only short requests are in flight or ctx is done. It then
// closes the ports and waits for the short requests and the last writes.
func (b *Balancer) handOver(ctx context.Context) {
	start := time.Now()
	b.waitForConns(ctx, func(opened time.Time) bool {
		// Ideally no request is in flight, but that never happens on a busy balancer, so the longer we
		// wait, the older the requests we tolerate.
		return time.Since(opened) > min(time.Since(start)/10, shortRequestTimeout)
	})

	cutoff := time.Now().Add(-shortRequestTimeout)
	b.closePorts() // accepts any queued connections before closing
	closedAt := time.Now()

	ctx, cancel := context.WithTimeout(context.Background(), b.cfg.Load().tuning.SlowWriteTimeout)
	defer cancel()
	b.waitForConns(ctx, func(opened time.Time) bool {
		short := opened.After(cutoff) && time.Since(closedAt) < shortRequestTimeout
		return short || b.proxy.DrainWrites.Load() > 0
	})
}

// allConns is a waitForConns filter that matches every connection.
func allConns(time.Time) bool { return true }

// waitForConns blocks until ctx is done or no client connection satisfies match, which is passed
// the time at which the connection was opened. Tunnels are ignored.
func (b *Balancer) waitForConns(ctx context.Context, match func(opened time.Time) bool) {
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for b.server.HasConn(match) || b.tcpProxy.HasConn(match) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// closePorts closes the client listeners. By the time it returns, every accepted connection has
// been registered.
func (b *Balancer) closePorts() {
	for _, ln := range b.tcpListeners {
		_ = ln.Close() // fails only if already closed
	}
	b.accepting.Wait()
	if err := b.server.ClosePort(); err != nil {
		b.log.Warn("failed to close the client port cleanly", zap.Error(err))
	}
}

// closeConns closes the remaining client connections. If any requests are in flight, it waits up to
// grace for their responses and returns ErrDrain.
func (b *Balancer) closeConns(grace time.Duration) (err error) {
	if b.server.HasConn(allConns) {
		err = ErrDrain
		close(b.drainExpired) // fail any held requests
		ctx, cancel := context.WithTimeout(context.Background(), grace)
		defer cancel()
		b.waitForConns(ctx, allConns)
	}

	// Abort the backend connections only if they are still in use. Otherwise, keep them so that we
	// can close the session.
	if b.traffic.InFlight.Load() > 0 || b.tcpProxy.HasConn(allConns) {
		b.cancel()
		b.registry.Abort()
	}

	_ = b.server.Close() // closePorts has already logged any listener error
	b.tcpProxy.Wait()
	return err
}

// closeAdmin shuts down the admin port. It is closed last so that operators can watch the drain.
func (b *Balancer) closeAdmin() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*adminIdleGrace)
	defer cancel()
	_ = b.admin.Shutdown(ctx)
	_ = b.admin.Close()
}
