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
	period       = time.Minute
	maxSimilar   = 30
	maxIdentical = 3
)

// Summarise returns a logger that suppresses repeated messages and reports once a minute how many
// it omitted. Debug messages are never suppressed. Call flush at shutdown to log the final counts.
func Summarise(log *zap.Logger) (summarised *zap.Logger, flush func()) {
	l := &limiter{log: log}
	return log.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return filter{c, l} })), l.flush
}

// Unfiltered undoes Summarise, returning a logger that never suppresses messages.
func Unfiltered(summarised *zap.Logger) *zap.Logger {
	return summarised.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return c.(filter).Core }))
}

// filter is a zapcore.Core that drops the entries rejected by a limiter.
type filter struct {
	zapcore.Core
	limiter *limiter
}

func (f filter) With(fields []zap.Field) zapcore.Core { return filter{f.Core.With(fields), f.limiter} }

// Check accepts every entry. Filtering happens in Write, where the fields are available.
func (f filter) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	return checked.AddCore(e, f)
}

func (f filter) Write(e zapcore.Entry, fields []zap.Field) error {
	if e.Level == zap.DebugLevel || f.limiter.allow(e, fields) {
		f.Core.Check(e, nil).Write(fields...)
	}
	return nil
}

// A limiter tracks how often each message has occurred in the current period.
type limiter struct {
	log *zap.Logger // receives the summaries

	mu       sync.Mutex
	messages map[string]*messageCounts // nil until the first message of a period
}

// messageCounts holds one message's counters for the current period.
type messageCounts struct {
	level           zapcore.Level
	logged, omitted int
	byFields        map[string]int // number of logged entries for each set of fields
}

// allow counts an entry and reports whether it should be logged.
func (l *limiter) allow(e zapcore.Entry, fields []zap.Field) bool {
	values := fmt.Sprint(fields)
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.messages == nil {
		l.messages = make(map[string]*messageCounts)
		time.AfterFunc(period, l.flush)
	}
	c := l.messages[e.Message]
	if c == nil {
		c = &messageCounts{level: e.Level, byFields: make(map[string]int)}
		l.messages[e.Message] = c
	}

	if c.logged == maxSimilar || c.byFields[values] == maxIdentical {
		c.omitted++
		return false
	}
	c.logged++
	c.byFields[values]++
	return true
}

// flush logs how many times each message was suppressed and resets the counts.
func (l *limiter) flush() {
	l.mu.Lock()
	messages := l.messages
	l.messages = nil
	l.mu.Unlock()

	for message, c := range messages {
		if c.omitted > 0 {
			l.log.Log(c.level, "a message was repeated in the last minute",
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
