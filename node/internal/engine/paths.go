package engine

import (
	"os"
	"path/filepath"
	"syscall"
)

// withAbsolutePaths resolves c's relative paths. The node keeps opening files for as long as it runs,
// and an embedding program may change its working directory.
func (c Config) withAbsolutePaths() Config {
	// Unlike os.Getwd, this has no symbolic links, which would change the meaning of "..".
	wd, err := syscall.Getwd()
	if err != nil {
		return c
	}
	if _, err := os.Stat(wd); err != nil { // as after sudo from a private directory; only relative paths work
		return c
	}

	for _, path := range []*string{&c.DataDir, &c.Certs, &c.Tokens} {
		if *path != "" && !filepath.IsAbs(*path) {
			*path = filepath.Join(wd, *path)
		}
	}
	return c
}
