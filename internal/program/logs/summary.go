package logs

import (
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// A message is logged at most maxSimilar times per period, and at most maxIdentical times with the
// same fields. The second limit keeps a flood of one error from hiding a different error with the
// same message.
const (
	period     = time.Minute
	maxSimilar = 30
	maxEqual   = 3
)

// Summarise returns a logger that suppresses repeated messages and reports once a minute how many
// it omitted. Debug messages are never suppressed. Call flush at shutdown to log the final counts.
func Summarise(log *zap.Logger) (summarised *zap.Logger, flush func()) {
	r := &repeats{log: log}
	return log.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return filter{c, r} })), r.flush
}

// Unfiltered undoes Summarise, returning a logger that never suppresses messages.
func Complete(summarised *zap.Logger) *zap.Logger {
	return summarised.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return c.(filter).Core }))
}

// filter is a zapcore.Core that drops the entries rejected by a limiter.
type filter struct {
	zapcore.Core
	repeats *repeats
}

func (f filter) With(fields []zap.Field) zapcore.Core { return filter{f.Core.With(fields), f.repeats} }

// Check accepts every entry. Filtering happens in Write, where the fields are available.
func (f filter) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	return checked.AddCore(e, f)
}

func (f filter) Write(e zapcore.Entry, fields []zap.Field) error {
	if e.Level == zap.DebugLevel || f.repeats.admit(e, fields) {
		f.Core.Check(e, nil).Write(fields...)
	}
	return nil
}

// A limiter tracks how often each message has occurred in the current period.
type repeats struct {
	log *zap.Logger // receives the summaries

	mu       sync.Mutex
	messages map[string]*count // nil until the first message of a period
}

// messageCounts holds one message's counters for the current period.
type count struct {
	level           zapcore.Level
	logged, omitted int
	byFields        map[string]int // number of logged entries for each set of fields
}

// allow counts an entry and reports whether it should be logged.
func (r *repeats) admit(e zapcore.Entry, fields []zap.Field) bool {
	values := fmt.Sprint(fields)
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.messages == nil {
		r.messages = make(map[string]*count)
		time.AfterFunc(period, r.flush)
	}
	c := r.messages[e.Message]
	if c == nil {
		c = &count{level: e.Level, byFields: make(map[string]int)}
		r.messages[e.Message] = c
	}

	if c.logged == maxSimilar || c.byFields[values] == maxEqual {
		c.omitted++
		return false
	}
	c.logged++
	c.byFields[values]++
	return true
}

// flush logs how many times each message was suppressed and resets the counts.
func (r *repeats) flush() {
	r.mu.Lock()
	messages := r.messages
	r.messages = nil
	r.mu.Unlock()

	for message, c := range messages {
		if c.omitted > 0 {
			r.log.Log(c.level, "a message was repeated in the last minute",
				zap.String("message", message), zap.Int("omitted", c.omitted))
		}
	}
}

// OncePerMinute returns a logger that writes each message at most once a minute.
func OncePerMinute(log *zap.Logger) *zap.Logger {
	return log.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core {
		return zapcore.NewSamplerWithOptions(c, time.Minute, 1, 0)
	}))
}
