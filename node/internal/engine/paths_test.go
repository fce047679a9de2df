package engine_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dengine/dengine/node/internal/clustertest"
	"github.com/dengine/dengine/node/internal/engine"
)

// This test is not parallel, because the working directory applies to the whole process.
func TestRelativeDataDirSurvivesChangeOfWorkingDirectory(t *testing.T) {
	parent, link := t.TempDir(), filepath.Join(t.TempDir(), "link")
	if err := os.Mkdir(filepath.Join(parent, "work"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(filepath.Join(parent, "work"), link); err != nil {
		t.Fatal(err)
	}
	t.Chdir(link)
	c := clustertest.Start(t, 1, func(cfg *engine.Config) { cfg.DataDir = "../data" })

	t.Chdir(t.TempDir())
	c.Put(0, "k", strings.Repeat("v", 100<<10))
	if segments, _ := os.ReadDir(filepath.Join(parent, "data", "log.segments")); len(segments) != 1 {
		t.Errorf("%d segments in the data directory, want 1", len(segments))
	}
}
