package program_test

import (
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/dengine/dengine/internal/program"
	"go.uber.org/zap"
)

func TestConsoleLogIsHumanReadable(t *testing.T) {
	t.Parallel()
	var b strings.Builder
	log, err := program.NewLogger(program.LogConfig{Level: "info", Format: "console"}, &b)
	if err != nil {
		t.Fatal(err)
	}

	log.Debug("too much")
	log.Info("ready")
	log.With(zap.String("process", "n2")).Warn("slow",
		zap.Duration("took", time.Second), zap.Error(errors.New("disk full")), zap.Error(nil))
	_ = log.Sync()

	want := `^[0-9:.]{12} info ready\n[0-9:.]{12} warn slow {"process": "n2", "took": "1s", "error": "disk full"}\n$`
	if !regexp.MustCompile(want).MatchString(b.String()) {
		t.Errorf("console log = %q, want a match for %s", b.String(), want)
	}
}
