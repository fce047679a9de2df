package sim

import (
	"flag"
	"runtime/debug"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

var (
	firstSeed = flag.Uint64("seed", 0, "seed for the first random schedule; also varies the scenarios' seeds")
	schedules = flag.Int("schedules", 8, "number of random schedules to run")
	minutes   = flag.Float64("minutes", 0, "run random schedules for this many minutes of real time, instead of a fixed number")
	logLevel  = zap.LevelFlag("log", zapcore.InfoLevel, "level of the logs printed by failing tests (debug: by all tests)")
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // raft allocates 256 KiB for each connection
	m.Run()
}
