package traffic

import (
	"errors"
	"os"
	"sync/atomic"
	"time"

	"github.com/dengine/dengine/internal/program/logs"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// AccessLog writes one line of JSON per request to a file. The file can be swapped at any time.
type AccessLog struct {
	log   *zap.Logger
	queue logs.Queue              // buffers lines on their way from log to Write
	file  atomic.Pointer[os.File] // nil if the log is disabled
}

// newAccessLog returns a disabled access log. Dropped lines are reported to errorLog.
func newAccessLog(errorLog *zap.Logger) *AccessLog {
	a := new(AccessLog)
	a.queue = logs.Queue{To: a, Log: errorLog.With(zap.String("log", "access-log"))}

	enc := zapcore.NewJSONEncoder(zapcore.EncoderConfig{
		TimeKey:        "time",
		EncodeTime:     zapcore.RFC3339NanoTimeEncoder,
		EncodeDuration: zapcore.SecondsDurationEncoder,
		LineEnding:     "\n",
	})
	a.log = zap.New(zapcore.NewCore(enc, &a.queue, zapcore.InfoLevel))
	return a
}

// SetFile directs the log to f and closes the previous file. A nil f disables the log.
func (a *AccessLog) SetFile(f *os.File) {
	_ = a.queue.Sync()
	old := a.file.Swap(f)
	if old != nil && old != os.Stdout {
		_ = old.Close()
	}
}

// Write implements io.Writer.
func (a *AccessLog) Write(p []byte) (int, error) {
	for {
		f := a.file.Load()
		if f == nil {
			return len(p), nil
		}

		n, err := f.Write(p)
		replaced := errors.Is(err, os.ErrClosed) && f != a.file.Load()
		if !replaced {
			return n, err
		}
	}
}

// FailedAttempt describes an attempt that did not produce a response to forward.
type FailedAttempt struct {
	Backend string
	Took    time.Duration
	Cause   string
}

// MarshalLogObject implements zapcore.ObjectMarshaler.
func (a FailedAttempt) MarshalLogObject(e zapcore.ObjectEncoder) error {
	e.AddString("backend", a.Backend)
	e.AddDuration("duration", a.Took)
	e.AddString("cause", a.Cause)
	return nil
}

func (a *AccessLog) write(r *Record) {
	a.log.Info("",
		zap.String("id", r.ID), zap.String("trace", r.Trace),
		zap.String("client", r.client), zap.String("method", r.Method), zap.String("path", r.Path),
		zap.Int("status", r.Status), zap.Int64("bytes", r.Bytes), zap.Duration("duration", r.Took),
		zap.String("class", r.Class.String()), zap.String("backend", r.Backend), zap.Int("attempts", r.Attempts),
		zap.Duration("held", r.Held), zap.Objects("tries", r.Tries), zap.String("note", r.Note),
		zap.Int("operations", r.Operations))
}

// WriteFields logs a line with the given fields, unless the log is disabled.
func (a *AccessLog) WriteFields(fields ...zap.Field) {
	if a.file.Load() != nil {
		a.log.Info("", fields...)
	}
}
