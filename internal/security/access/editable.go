package access

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

const maxSymlinks = 40 // as on Linux

var (
	descriptorPath = regexp.MustCompile(`^/(dev|proc/\d+(/task/\d+)?)/fd/\d+$`)
	// credentialPath recognises systemd's credentials even if a wrapper has cleared the environment.
	credentialPath = regexp.MustCompile(`^/run(/host|/user/\d+)?/credentials/`)
)

// checkEditable returns an error if the tokens file at path may keep its contents after the operator has
// edited or replaced the original. It doesn't open the file, which could block.
func checkEditable(path string) error {
	refuse := func(cause, fix string) error {
		return fmt.Errorf("tokens: %s is %s, so edits may never arrive and a revoked token would keep working; "+
			"%s instead, or set static-tokens and restart after every change", path, cause, fix)
	}

	info, err := os.Stat(path)
	if err != nil || info.IsDir() {
		return nil // Open explains these better
	}

	if !info.Mode().IsRegular() {
		return refuse("a pipe or a device", "specify a regular file")
	}
	for _, name := range followLinks(path) {
		switch {
		case descriptorPath.MatchString(name):
			return refuse("a file descriptor", "specify the file's own path")
		case isCredential(name):
			return refuse("a systemd credential", "specify the original file")
		}
	}
	if isMountPoint(path) {
		return refuse("mounted on its own", "mount its directory")
	}
	return nil
}

// followLinks returns each name that path goes by as its symbolic links are followed, with the directories
// resolved. The last name alone would not do, because a descriptor looks like a link to the original file.
func followLinks(path string) (names []string) {
	for range maxSymlinks {
		dir, base := filepath.Split(path)
		dir, err := realPath(dir)
		if err != nil {
			break
		}
		name := filepath.Join(dir, base)
		names = append(names, name)

		if path, err = os.Readlink(name); err != nil {
			break
		}
		if !filepath.IsAbs(path) {
			path = dir + "/" + path // Join would drop a link that precedes ".."
		}
	}
	return names
}

// isCredential reports whether name, whose directory is resolved, is a copy that systemd made for a service.
func isCredential(name string) bool {
	if credentialPath.MatchString(name) {
		return true
	}

	dir := os.Getenv("CREDENTIALS_DIRECTORY")
	if dir == "" {
		return false
	}
	dir, err := realPath(dir)
	return err == nil && strings.HasPrefix(name, dir+"/")
}

// realPath returns an absolute path without symbolic links. An empty path is the working directory.
func realPath(path string) (string, error) {
	if !filepath.IsAbs(path) {
		dir, err := os.Getwd()
		if err != nil {
			return "", err
		}
		path = dir + "/" + path
	}
	return filepath.EvalSymlinks(path)
}
