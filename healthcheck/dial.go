package healthcheck

import (
	"context"
	"net"
	"time"
)

// The pauses between the attempts of Dial. The kernel waits for a second before it sends a lost SYN
// again.
const (
	minRedialPause = 20 * time.Millisecond
	maxRedialPause = 100 * time.Millisecond
)

// Dial connects to addr as DialOnce does. It starts further attempts after short pauses, and
// returns the first result. So it succeeds soon after a network cut has ended, and fails soon if a
// process has just crashed: the first SYN to its port sometimes gets no answer.
func Dial(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		conn net.Conn
		err  error
	}
	results := make(chan result)
	done := make(chan struct{})
	defer close(done)
	for pause := minRedialPause; ; pause = min(2*pause, maxRedialPause) {
		go func() {
			conn, err := DialOnce(ctx, new(net.Dialer), addr)
			select {
			case results <- result{conn, err}:
			case <-done:
				if err == nil {
					conn.Close()
				}
			}
		}()
		select {
		case r := <-results:
			return r.conn, r.err
		case <-time.After(pause):
		}
	}
}
