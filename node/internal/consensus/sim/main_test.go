package sim

import (
	"flag"
	"runtime/debug"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

var (
	firstSeed = flag.Uint64("seed", 0, "the seed of the first random schedule; it also changes the seeds of all scenarios")
	schedules = flag.Int("schedules", 8, "the number of random schedules")
	minutes   = flag.Float64("minutes", 0, "run random schedules for this many minutes of real time, instead of a fixed number")
	logLevel  = zap.LevelFlag("log", zapcore.InfoLevel, "the level of the logs that a failed test prints; with debug, all tests print theirs")
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // raft allocates 256 KiB for each connection
	m.Run()
}
