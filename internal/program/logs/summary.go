package logs

import (
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// In each period, a message is logged maxSimilar times, but only maxEqual times with the same
// fields. So a flood of one error does not hide another error that has the same message.
const (
	period     = time.Minute
	maxSimilar = 30
	maxEqual   = 3
)

// Summarise returns a logger that leaves out a message that repeats, and logs once a minute how
// often it has done so. Debug messages are never omitted. Call flush at shutdown to log the last
// counts.
func Summarise(log *zap.Logger) (summarised *zap.Logger, flush func()) {
	r := &repeats{log: log}
	return log.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return filter{c, r} })), r.flush
}

// Complete undoes Summarise: the logger it returns never omits a message.
func Complete(summarised *zap.Logger) *zap.Logger {
	return summarised.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return c.(filter).Core }))
}

// filter is a zapcore.Core that passes on the entries that repeats admits.
type filter struct {
	zapcore.Core
	repeats *repeats
}

func (f filter) With(fields []zap.Field) zapcore.Core { return filter{f.Core.With(fields), f.repeats} }

// Check leaves the decision to Write, which knows the fields.
func (f filter) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	return checked.AddCore(e, f)
}

func (f filter) Write(e zapcore.Entry, fields []zap.Field) error {
	if e.Level == zap.DebugLevel || f.repeats.admit(e, fields) {
		f.Core.Check(e, nil).Write(fields...)
	}
	return nil
}

// repeats counts the messages of the present period.
type repeats struct {
	log *zap.Logger // for the counts

	mu       sync.Mutex
	messages map[string]*count // if nil, the next message starts a period
}

// count is how often a message has occurred in a period.
type count struct {
	level           zapcore.Level
	logged, omitted int
	byFields        map[string]int // of the logged entries
}

// admit counts an entry, and reports whether to log it.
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

// flush ends the period, and logs how often each message was left out.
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
