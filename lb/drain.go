package lb

import (
	"context"
	"errors"
	"net"
	"time"

	"go.uber.org/zap"
)

// ErrDrain means that requests were still in progress when Run returned.
var ErrDrain = errors.New("requests were still in flight at the end of the drain timeout")

// lastResponses is how long the responses to the remaining requests may take after the drain timeout.
const lastResponses = time.Second

// Linger prepares the end of a balancer whose clients need some time to learn of it. It makes
// /readyz fail and closes each connection after its next response, but leaves the port open, and
// blocks for the duration d. It returns at once if only this host can connect to the port.
func (b *Balancer) Linger(d time.Duration) {
	if b.server.Addr().(*net.TCPAddr).IP.IsLoopback() {
		return
	}
	b.server.Drain()
	b.log.Info("still accepting connections before the drain", zap.Duration("for", d))
	time.Sleep(d)
}

// beginDrain makes /readyz fail, closes the port for clients, and closes each connection after its
// current request. This cannot be reversed.
func (b *Balancer) beginDrain() {
	b.drainOnce.Do(func() {
		b.server.Drain()
		b.log.Info("draining", zap.Int64("in_flight", b.traffic.InFlight.Load()), zap.Int64("held", b.proxy.Queue.Requests.Used()))
		go b.closeClients()
	})
}

// closeClients waits for the end of all clients' connections except tunnels.
func (b *Balancer) closeClients() {
	defer close(b.drained)
	b.closePorts()
	if err := b.server.Shutdown(context.Background()); err != nil {
		b.log.Warn("the port for clients was not closed cleanly", zap.Error(err))
	}
}

// finishDrain waits for all requests and tunnels. After the drain timeout, it ends the remaining
// ones, and returns ErrDrain unless these were only tunnels.
func (b *Balancer) finishDrain() error {
	timeout := time.After(b.cfg.Load().DrainTimeout)
	ended := make(chan struct{})
	go func() {
		<-b.drained
		_ = b.server.AwaitTunnels(context.Background()) // the context never ends
		b.streams.Wait()
		close(ended)
	}()
	select {
	case <-ended:
		return nil
	case <-timeout:
	}
	var err error
	select {
	case <-b.drained:
	default:
		err = ErrDrain
	}
	close(b.overdue) // requests that wait for a backend get an error
	select {
	case <-b.drained:
	case <-time.After(lastResponses):
	}
	b.cancel()
	b.registry.Abort()
	_ = b.server.Close() // Shutdown has reported any error of the port
	<-ended
	return err
}

// closeAdmin closes the admin port. It is the last port, so that operators can watch the drain.
func (b *Balancer) closeAdmin() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = b.admin.Shutdown(ctx)
	_ = b.admin.Close()
}
