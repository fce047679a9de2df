// Package buildinfo reports the versions of dengine and of the application that embeds it.
package buildinfo

import (
	_ "embed" // for the VERSION file
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
)

// The VERSION file is the single source of truth. It is also used to build the .deb and .rpm packages.
//
//go:embed VERSION
var version string

// Version returns dengine's version, even when it is embedded in another application.
func Version() string { return strings.TrimSpace(version) }

// AppVersion returns the version of the embedding application, which is the tag or commit recorded
// by the Go toolchain, or "unknown". It returns "" in dengine's own binaries.
func AppVersion() string {
	info, _ := debug.ReadBuildInfo()
	return appVersion(info)
}

// appVersion implements AppVersion for the given build information, which may be nil.
func appVersion(info *debug.BuildInfo) string {
	if info != nil && strings.HasPrefix(info.Path, "github.com/dengine/dengine/cmd/dengine-") {
		return ""
	}
	return mainVersion(info)
}

// mainVersion returns the main module's version, falling back to its commit. The Go toolchain only
// derives a pseudo-version from the commit if the module is at the root of its repository.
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

// Join formats the application's version, if any, together with dengine's.
func Join(app, dengine string) string {
	if app == "" {
		return dengine
	}
	return app + " on dengine " + dengine
}

// String returns the application, dengine and Go versions, formatted for --version.
func String() string {
	info, _ := debug.ReadBuildInfo()
	platform := fmt.Sprintf("%s %s/%s", runtime.Version(), runtime.GOOS, runtime.GOARCH)
	if app := appVersion(info); app != "" {
		return fmt.Sprintf("%s (%s)", Join(app, Version()), platform)
	}
	return fmt.Sprintf("%s (commit %s, %s)", Version(), mainVersion(info), platform)
}
