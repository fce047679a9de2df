package program

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// duplicatePeriod is how long after the first signal others are ignored as duplicates. For example,
// timeout(1) sends a signal to the program and another one to its process group, and a terminal
// that closes sends two.
const duplicatePeriod = time.Second

// SignalContext returns a context that is canceled by SIGINT or SIGTERM. Another signal kills the
// process.
func SignalContext() (context.Context, context.CancelFunc) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, func() { time.AfterFunc(duplicatePeriod, stop) })
	return ctx, stop
}

// TwoStageContext is for a program that must stop child processes, even after a second signal. The
// first SIGINT, SIGTERM or SIGHUP cancels ctx. Another SIGINT or SIGTERM closes now, and the
// program should kill its child processes. SIGHUP is ignored if the program was started with nohup.
func TwoStageContext(parent context.Context) (ctx context.Context, now <-chan struct{}, stop context.CancelFunc) {
	stopSignals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	first := stopSignals
	if !signal.Ignored(syscall.SIGHUP) {
		first = append(first, syscall.SIGHUP)
	}
	ctx, stop = signal.NotifyContext(parent, first...)
	second := make(chan struct{})
	context.AfterFunc(ctx, func() {
		time.AfterFunc(duplicatePeriod, func() {
			again := make(chan os.Signal, 1)
			signal.Notify(again, stopSignals...)
			<-again
			close(second)
		})
	})
	return ctx, second, stop
}

// IgnoreBrokenPipe keeps the program running if the reader of its stdout or stderr exits, such as "|
// tee" or the journal. By default, Go kills a process that then writes there. After
// IgnoreBrokenPipe, the write returns EPIPE instead.
//
// The signals are discarded, since they do not tell which file or socket was closed. signal.Ignore
// would also work, but child processes would inherit it.
func IgnoreBrokenPipe() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }
