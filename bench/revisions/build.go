package main

import (
	"fmt"
	"os/exec"
	"path/filepath"

	"github.com/dengine/dengine/bench/benchmark"
	"github.com/dengine/dengine/test/harness"
)

// Names of the builds being compared.
const (
	oldBuild = "old"
	oldCopy  = "old again" // a separate copy, so that it doesn't share memory pages with the old build
	newBuild = "new"
)

// A buildDir is a directory containing one build's binaries.
type buildDir struct{ name, dir string }

// buildAll compiles the base revision and the working tree with identical flags.
func buildAll(p *harness.Program, base string) ([]buildDir, error) {
	dir := p.TempDir()
	builds := []buildDir{
		{oldBuild, filepath.Join(dir, "old")},
		{oldCopy, filepath.Join(dir, "again")},
		{newBuild, filepath.Join(dir, "new")},
	}

	// With -trimpath, the two directories can share build cache entries.
	benchmark.BuildRevision(p, base, builds[0].dir, "-trimpath")

	p.Logf("building the present tree")
	if err := runCommand("go", "build", "-trimpath", "-buildvcs=false", "-o", builds[2].dir+"/", "./cmd/..."); err != nil {
		return nil, err
	}

	return builds, runCommand("cp", "-R", builds[0].dir, builds[1].dir)
}

func runCommand(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", name, args[0], err, out)
	}
	return nil
}
