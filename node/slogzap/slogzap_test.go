package slogzap_test

import (
	"errors"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/dengine/dengine/node/slogzap"
	"go.uber.org/zap"
)

func ExampleNew() {
	withoutTime := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}
	log := slogzap.New(slog.New(slog.NewTextHandler(os.Stdout, &slog.HandlerOptions{ReplaceAttr: withoutTime})))

	log = log.With(zap.String("node", "n1"))
	log.Info("role changed", zap.Uint64("term", 2), zap.Bool("primary", true))
	log.Named("api").Warn("slow", zap.Duration("took", time.Second), zap.Strings("keys", []string{"a", "b"}))
	log.Error("node failed", zap.Error(errors.New("disk is missing")))
	log.Debug("below the handler's level")
	// Output:
	// level=INFO msg="role changed" node=n1 term=2 primary=true
	// level=WARN msg=slow node=n1 logger=api took=1s keys="[a b]"
	// level=ERROR msg="node failed" node=n1 error="disk is missing"
}

func TestNilLoggerDiscardsOutput(t *testing.T) {
	t.Parallel()
	slogzap.New(nil).Error("discarded")
}
