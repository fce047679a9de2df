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
	oldAgain = "old again" // a separate copy, so that it doesn't share memory pages with the old build
	newBuild = "new"
)

// A buildDir is a directory containing one build's binaries.
type program struct{ name, dir string }

// buildAll compiles the base revision and the working tree with identical flags.
func build(p *harness.Program, base string) ([]program, error) {
	dir := p.TempDir()
	tree := filepath.Join(dir, "tree")
	out := []program{
		{oldBuild, filepath.Join(dir, "old")},
		{oldAgain, filepath.Join(dir, "again")},
		{newBuild, filepath.Join(dir, "new")},
	}

	if err := command("git", "worktree", "add", "--quiet", "--detach", tree, base); err != nil {
		return nil, err
	}
	p.Cleanup(func() {
		if err := command("git", "worktree", "remove", "--force", tree); err != nil {
			p.Errorf("%v", err)
		}
	})

	// With -trimpath, the two directories can share build cache entries.
	compile := []string{"build", "-trimpath", "-buildvcs=false", "-o"}
	p.Logf("building %s", base)
	if err := command("go", append(append([]string{"-C", tree}, compile...), out[0].dir+"/", "./cmd/...")...); err != nil {
		return nil, err
	}

	p.Logf("building the present tree")
	if err := command("go", append(compile, out[2].dir+"/", "./cmd/...")...); err != nil {
		return nil, err
	}

	return out, command("cp", "-R", out[0].dir, out[1].dir)
}

func command(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", name, args[0], err, out)
	}
	return nil
}
