package engine_test

import (
	"fmt"
	"testing"

	"github.com/dengine/dengine/test/harness"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
)

// A node without a majority logs when that begins, with the causes, and when it ends. In between,
// raft's repeated messages have level debug.
func TestLogOfANodeWithoutAMajority(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.DebugLevel)
	c := startCluster(t, 3, timeouts300ms)
	c.stop(0)
	c.log = zap.New(core)
	c.start(0)
	c.leader()
	logs.TakeAll()
	c.crash(1)
	c.crash(2)
	await := func(message string, times int) {
		t.Helper()
		harness.Eventually(t, message, func() error {
			if n := logs.FilterMessage(message).Len(); n < times {
				return fmt.Errorf("logged %d times, want %d", n, times)
			}
			return nil
		})
	}
	const began, ended = "no leader with a majority is known: this node accepts no writes", "a leader with a majority is known again"
	await(began, 1)
	causes, _ := logs.FilterMessage(began).All()[0].ContextMap()["unreachable"].(map[string]string)
	if causes["n2"] == "" || causes["n3"] == "" {
		t.Errorf("the log gives %q as causes, want one for n2 and one for n3", causes)
	}
	await("Election timeout reached, restarting election", 5)
	lines := logs.Filter(func(e observer.LoggedEntry) bool { return e.Level > zapcore.DebugLevel }).All()
	for _, e := range lines {
		t.Log(e.Time.Format("05.000"), e.Level, e.LoggerName, e.Message, e.ContextMap())
	}
	if len(lines) > 15 {
		t.Errorf("the log has %d lines about one outage, want at most 15", len(lines))
	}
	c.start(1)
	await(ended, 1)
}
