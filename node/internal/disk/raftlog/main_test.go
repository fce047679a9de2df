package raftlog_test

import (
	"os"
	"testing"

	"github.com/dengine/dengine/node/internal/disk/raftlog"
	"github.com/dengine/dengine/test/harness"
)

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == raftlog.CrashChildArg {
		raftlog.RunCrashChild(os.Args[2])
		return
	}
	os.Exit(harness.Test(m))
}
