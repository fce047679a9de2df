package main

import (
	"fmt"
	"os/exec"
	"path/filepath"

	"github.com/dengine/dengine/test/harness"
)

// The builds that are compared.
const (
	oldBuild = "old"
	oldAgain = "old again" // a copy of the same files, so that it shares no more memory with the old build than the new one does
	newBuild = "new"
)

// program is a build in a directory.
type program struct{ name, dir string }

// build builds the programs of a revision and of this directory, in the same way.
func build(p *harness.Program, base string) ([]program, error) {
	dir := p.TempDir()
	tree := filepath.Join(dir, "tree")
	out := []program{{oldBuild, filepath.Join(dir, "old")}, {oldAgain, filepath.Join(dir, "again")}, {newBuild, filepath.Join(dir, "new")}}
	if err := command("git", "worktree", "add", "--quiet", "--detach", tree, base); err != nil {
		return nil, err
	}
	p.Cleanup(func() {
		if err := command("git", "worktree", "remove", "--force", tree); err != nil {
			p.Errorf("%v", err)
		}
	})
	// Without paths in the programs, Go reuses what it has compiled for another directory.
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
