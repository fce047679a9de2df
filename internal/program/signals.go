package program

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// duplicateWindow is how long further signals are ignored after the first one. Duplicates are
// common: timeout(1) signals both the process and its process group, and closing a terminal also
// sends two signals.
const duplicateWindow = time.Second

// SignalContext returns a context that is cancelled by SIGINT or SIGTERM. A second signal kills the
// process, unless it arrives within duplicateWindow.
func SignalContext() (context.Context, context.CancelFunc) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, func() { time.AfterFunc(duplicateWindow, stop) })
	return ctx, stop
}

// TwoStageContext is like SignalContext, but for processes that must clean up their children even
// after a second signal. The first SIGINT, SIGTERM or SIGHUP cancels ctx. A second SIGINT or
// SIGTERM closes force, at which point the caller should kill its children. Under nohup, SIGHUP is
// ignored.
func TwoStageContext(parent context.Context) (ctx context.Context, force <-chan struct{}, stop context.CancelFunc) {
	stopSignals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	first := stopSignals
	if !signal.Ignored(syscall.SIGHUP) {
		first = append(first, syscall.SIGHUP)
	}
	ctx, stop = signal.NotifyContext(parent, first...)

	second := make(chan struct{})
	context.AfterFunc(ctx, func() {
		time.AfterFunc(duplicateWindow, func() {
			signals := make(chan os.Signal, 1)
			signal.Notify(signals, stopSignals...)
			<-signals
			close(second)
		})
	})
	return ctx, second, stop
}

// IgnoreBrokenPipe makes writes to a broken pipe on stdout or stderr return EPIPE instead of
// killing the process. This lets the process outlive whatever is reading its output, such as tee or
// journald.
//
// The signals are discarded, since they don't say which descriptor was closed. We avoid
// signal.Ignore because child processes would inherit it.
func IgnoreBrokenPipe() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }
