package logs_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dengine/dengine/internal/program/logs"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
)

// When a stalled reader resumes, it receives the most recent lines. Every earlier line is either
// written or counted as dropped.
func TestLoggingDoesNotBlockWhenLogReaderStalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		core, notices := observer.New(zap.InfoLevel)
		q := &logs.Queue{To: w, Log: zap.New(core)}

		const lines = 10_000
		for i := range lines {
			fmt.Fprintf(q, "%1000d\n", i)
		}
		_ = q.Sync() // times out

		go func() {
			_ = q.Sync()
			_ = w.Close()
		}()
		var written int64
		var last string
		for s := bufio.NewScanner(r); s.Scan(); written++ {
			last = strings.TrimSpace(s.Text())
		}

		if notices.Len() == 0 {
			t.Fatal("the log queue did not report that it had dropped lines")
		}
		dropped := notices.All()[notices.Len()-1].ContextMap()["total"].(int64)
		if written+dropped != lines {
			t.Errorf("log queue wrote %d lines and dropped %d, want %d in total", written, dropped, lines)
		}
		if last != "9999" {
			t.Errorf("text of the last log line = %q, want \"9999\" (the newest message)", last)
		}
	})
}

// A write error is reported to the same log that just failed, which must not cause an infinite
// loop.
func TestUnwritableLogDoesNotCauseInfiniteLoop(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		_ = r.CloseWithError(errors.New("disk full"))
		q := &logs.Queue{To: w}
		observed, notices := observer.New(zap.InfoLevel)
		queued := zapcore.NewCore(zapcore.NewJSONEncoder(zapcore.EncoderConfig{}), q, zap.InfoLevel)
		log := zap.New(zapcore.NewTee(observed, queued))
		q.Log, _ = logs.Summarise(log)

		log.Info("lost")
		synctest.Wait()
		if notices.FilterFieldKey("total").Len() == 0 {
			t.Error("the log queue did not report that it had dropped lines")
		}
	})
}

func TestRepeatedLogMessagesAreSummarised(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		core, lines := observer.New(zap.DebugLevel)
		log, flush := logs.Summarise(zap.New(core))

		for i := range 100 {
			log.Named("part").With(zap.Int("context", 1)).Warn("equal", zap.Error(os.ErrClosed))
			log.Info("similar", zap.Int("port", i))
			log.Debug("debug")
			logs.Unfiltered(log.With(zap.Int("context", 1))).Info("complete")
		}
		log.Warn("equal", zap.Error(os.ErrExist))

		for message, want := range map[string]int{"equal": 4, "similar": 30, "debug": 100, "complete": 100} {
			if got := lines.FilterMessage(message).Len(); got != want {
				t.Errorf("%q was logged %d times, want %d", message, got, want)
			}
		}

		wantCount := func(message string, omitted int) {
			t.Helper()
			if lines.FilterField(zap.String("message", message)).FilterField(zap.Int("omitted", omitted)).Len() != 1 {
				t.Errorf("missing or duplicate log summary for message %q (omitted %d times)", message, omitted)
			}
		}
		<-time.After(time.Minute + time.Second)
		wantCount("equal", 97)
		wantCount("similar", 70)

		for range 5 {
			log.Info("similar")
		}
		flush()
		wantCount("similar", 2)
	})
}
