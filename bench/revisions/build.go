package main

import (
	"fmt"
	"os/exec"
	"path/filepath"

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
	tree := filepath.Join(dir, "tree")
	builds := []buildDir{
		{oldBuild, filepath.Join(dir, "old")},
		{oldCopy, filepath.Join(dir, "again")},
		{newBuild, filepath.Join(dir, "new")},
	}

	if err := runCommand("git", "worktree", "add", "--quiet", "--detach", tree, base); err != nil {
		return nil, err
	}
	p.Cleanup(func() {
		if err := runCommand("git", "worktree", "remove", "--force", tree); err != nil {
			p.Errorf("%v", err)
		}
	})

	// With -trimpath, the two directories can share build cache entries.
	buildArgs := []string{"build", "-trimpath", "-buildvcs=false", "-o"}
	p.Logf("building %s", base)
	if err := runCommand("go", append(append([]string{"-C", tree}, buildArgs...), builds[0].dir+"/", "./cmd/...")...); err != nil {
		return nil, err
	}

	p.Logf("building the present tree")
	if err := runCommand("go", append(buildArgs, builds[2].dir+"/", "./cmd/...")...); err != nil {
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
