// Package gitignore keeps generated secrets and data out of users' commits.
package gitignore

import (
	"io/fs"
	"os"
	"path/filepath"

	"github.com/dengine/dengine/internal/files/durable"
)

// MkdirAll is like durable.MkdirAll, but if it creates dir, it adds a .gitignore that contains
// pattern. An existing directory gets none, because it may hold files that the user wants to commit.
func MkdirAll(dir string, perm fs.FileMode, pattern string) error {
	dir = filepath.Clean(dir) // as filepath.Join does below
	_, err := os.Lstat(dir)
	existed := err == nil

	if err := durable.MkdirAll(dir, perm); err != nil {
		return err
	}
	if existed {
		return nil
	}
	return durable.WriteFile(filepath.Join(dir, ".gitignore"), []byte(pattern+"\n"), 0o644)
}
