// Package buildinfo returns the version of dengine, and that of the program that it is part of.
package buildinfo

import (
	_ "embed" // the version
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
)

// The file VERSION is the only place with the version. The .deb and .rpm packages read it too.
//
//go:embed VERSION
var version string

// Version returns the version of dengine, also in a program that embeds a node.
func Version() string { return strings.TrimSpace(version) }

// Program returns the version of a program that embeds a node: the tag or the commit that the Go
// tool has recorded, or "unknown". It returns "" in dengine's own programs.
func Program() string {
	info, _ := debug.ReadBuildInfo()
	return programOf(info)
}

// programOf is Program for the build information of any program. info may be nil.
func programOf(info *debug.BuildInfo) string {
	if info != nil && strings.HasPrefix(info.Path, "github.com/dengine/dengine/cmd/dengine-") {
		return ""
	}
	return mainVersion(info)
}

// mainVersion returns the version of the main module. The Go tool names a commit like a version,
// unless the module is below the root of its repository.
func mainVersion(info *debug.BuildInfo) string {
	if info == nil {
		return "unknown"
	}
	if v := info.Main.Version; v != "" && v != "(devel)" {
		return v
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			return s.Value[:min(12, len(s.Value))]
		}
	}
	return "unknown"
}

// Join returns the version of dengine, after that of the program if there is one.
func Join(program, dengine string) string {
	if program == "" {
		return dengine
	}
	return program + " on dengine " + dengine
}

// String returns the versions of the program, of dengine and of Go for --version.
func String() string {
	info, _ := debug.ReadBuildInfo()
	platform := fmt.Sprintf("%s %s/%s", runtime.Version(), runtime.GOOS, runtime.GOARCH)
	if program := programOf(info); program != "" {
		return fmt.Sprintf("%s (%s)", Join(program, Version()), platform)
	}
	return fmt.Sprintf("%s (commit %s, %s)", Version(), mainVersion(info), platform)
}
