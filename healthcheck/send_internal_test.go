package healthcheck

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// Only a server that has ignored our close may end a reply by pausing, and only until a reply matches.
func TestPauseEndsReplyOnlyAfterServerLeftConnectionOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const timeout = time.Second
		var c sendChecker
		patterns := must(compile([]string{"^role:master$"}))

		for i, step := range []struct {
			reply string
			want  time.Duration
		}{
			{"role:slave\n", timeout},
			{"role:slave\n", replyPause},
			{"role:master\n", replyPause},
			{"role:", timeout}, // a leader that froze
		} {
			conn, server := net.Pipe()
			go func() { _, _ = io.WriteString(server, step.reply) }()
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			context.AfterFunc(ctx, func() { _ = conn.Close() })

			start := time.Now()
			_, _ = c.readReply(ctx, halfClosable{conn}, patterns)
			cancel()
			if got := time.Since(start); got != step.want {
				t.Errorf("step %d: reading %q took %v, want %v", i, step.reply, got, step.want)
			}
		}
	})
}

// halfClosable is a connection whose server ignores a half-close.
type halfClosable struct{ net.Conn }

func (halfClosable) CloseWrite() error { return nil }
